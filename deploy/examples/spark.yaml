# RBAC for Spark drivers in the namespace `analytics`. Set up minio.yaml first, which balances and caches their S3
# requests. The credentials here are those of storage.yaml.
#
#   kubectl apply -f deploy/examples/spark.yaml
#   kubectl -n analytics create secret generic s3 --from-literal=accessKey=demo --from-literal=secretKey=demo-password
#
# Then start a job with spark-application.yaml or spark-sidecar.conf.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: spark
  namespace: analytics
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: spark
  namespace: analytics
rules:
- apiGroups: [""]
  resources: [pods, services, configmaps, persistentvolumeclaims]
  verbs: [get, list, watch, create, update, patch, delete, deletecollection]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: spark
  namespace: analytics
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: spark
subjects:
- kind: ServiceAccount
  name: spark
  namespace: analytics
