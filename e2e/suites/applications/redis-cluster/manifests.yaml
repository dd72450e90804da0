# Three primaries, which learn each other's addresses from their connections. No Service lists the cluster bus's port.
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: redis}
  ports: [{port: 6379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  replicas: 3
  serviceName: redis
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: app
        image: applications:test
        resources: {requests: {cpu: 10m}}
        args:
        - |
          mkdir -p "/data/$HOSTNAME"
          exec redis-server --dir "/data/$HOSTNAME" --cluster-enabled yes --protected-mode no
        env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
        # Holds a rollout until the other members know this pod's new address.
        startupProbe:
          periodSeconds: 2
          timeoutSeconds: 20
          failureThreshold: 120
          exec:
            command:
            - bash
            - -euc
            - |
              nodes=$(redis-cli cluster nodes)
              for peer in $(awk -F '[ :]' '!/myself/ {print $2}' <<<"$nodes"); do
                redis-cli -h "$peer" cluster nodes | grep -F " $POD_IP:"
              done
        volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, hostPath: {path: DATA_DIRECTORY}}]
