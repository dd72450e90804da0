suite: The operator's Deployment
templates:
- templates/deployment.yaml
release:
  name: sidecar-operator
  namespace: sidecar-system
tests:
- it: passes the restricted Pod Security Standard, with a read-only root
  asserts:
  - equal: {path: spec.template.spec.securityContext.runAsNonRoot, value: true}
  - equal: {path: spec.template.spec.securityContext.runAsUser, value: 65532}
  - equal: {path: spec.template.spec.securityContext.seccompProfile.type, value: RuntimeDefault}
  - equal:
      path: spec.template.spec.containers[0].securityContext
      value:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
- it: never has fewer replicas than wanted in a rollout
  asserts:
  - equal: {path: spec.replicas, value: 2}
  - equal: {path: spec.strategy, value: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}}
  - equal: {path: spec.template.spec.terminationGracePeriodSeconds, value: 30}
- it: replaces a replica in its node's network on the same node, where others serve meanwhile
  set: {hostNetwork: true, webhook.port: 9443}
  asserts:
  - equal: {path: spec.strategy.rollingUpdate, value: {maxUnavailable: 1, maxSurge: 0}}
- it: never begins with fewer replicas than the autoscaler keeps, as `helm template` renders it too
  set: {autoscaling.enabled: true}
  asserts:
  - equal: {path: spec.replicas, value: 2}
- it: keeps the replicas that there are when autoscaling begins
  set: {autoscaling.enabled: true}
  # A text, for this provider copies no numbers.
  kubernetesProvider:
    scheme: {"apps/v1/Deployment": {gvr: {group: apps, version: v1, resource: deployments}, namespaced: true}}
    objects:
    - {apiVersion: apps/v1, kind: Deployment, metadata: {name: sidecar-operator, namespace: sidecar-system}, spec: {replicas: "5"}}
  asserts:
  - equal: {path: spec.replicas, value: 5}
- it: leaves the number of replicas to the autoscaler, also when more are wanted than there are
  set: {autoscaling.enabled: true, replicas: 6}
  kubernetesProvider:
    scheme: {"apps/v1/Deployment": {gvr: {group: apps, version: v1, resource: deployments}, namespaced: true}}
    objects:
    - {apiVersion: apps/v1, kind: Deployment, metadata: {name: sidecar-operator, namespace: sidecar-system}, spec: {replicas: "5"}}
  asserts:
  - equal: {path: spec.replicas, value: 5}
- it: takes a replica that ends out of the Service before it stops responding
  asserts:
  - equal: {path: "spec.template.spec.containers[0].readinessProbe.httpGet.path", value: /readyz}
  - equal: {path: "spec.template.spec.containers[0].readinessProbe.periodSeconds", value: 2}
  - equal: {path: "spec.template.spec.containers[0].livenessProbe.httpGet.path", value: /healthz}
- it: has requests and a memory limit, and no CPU limit
  asserts:
  - equal:
      path: spec.template.spec.containers[0].resources
      value: {requests: {cpu: 50m, memory: 64Mi}, limits: {memory: 512Mi}}
- it: stays out of its nodes' network unless it is configured to use it
  asserts:
  - notExists: {path: spec.template.spec.hostNetwork}
- it: uses its nodes' network without the kubelet's port
  set: {hostNetwork: true, webhook.port: 9443}
  asserts:
  - equal: {path: spec.template.spec.hostNetwork, value: true}
  - equal: {path: spec.template.spec.dnsPolicy, value: ClusterFirstWithHostNet}
- it: refuses its nodes' network with the kubelet's port
  set: {hostNetwork: true}
  asserts:
  - failedTemplate: {errorPattern: set webhook.port to another one}
- it: passes on which namespaces the webhook leaves out
  set: {webhook.excludedNamespaces: [istio-system, kube-system]}
  asserts:
  - contains:
      path: spec.template.spec.containers[0].args
      content: --exclude-namespace=istio-system
- it: passes the operator the names of its own objects
  asserts:
  - equal:
      path: spec.template.spec.containers[0].args
      value:
      - run
      - --sidecar-image=localhost/sidecar:0.1.0
      - --webhook-address=[::]:10250
      - --admin-address=[::]:8080
      - --webhook-service=sidecar-operator-webhook
      - --webhook-configuration=sidecar-operator
      - --certificate-secret=sidecar-operator-certificates
      - --ca-validity=365d
      - --leaf-validity=7d
      - --identity-address=[::]:8443
      - --identity-service=sidecar-operator-identity
      - --identity-secret=sidecar-operator-identity
      - --identity-trust-domain=cluster.local
      - --identity-ca-validity=365d
      - --identity-certificate-validity=24h
      - --lease=sidecar-operator
      - --deployment=sidecar-operator
      - --log-level=info
      - --log-format=json
- it: passes the operator the names of another release
  release: {name: blue, namespace: platform}
  asserts:
  - equal: {path: spec.template.spec.serviceAccountName, value: blue-sidecar-operator}
  - contains: {path: "spec.template.spec.containers[0].args", content: --webhook-service=blue-sidecar-operator-webhook}
  - contains: {path: "spec.template.spec.containers[0].args", content: --certificate-secret=blue-sidecar-operator-certificates}
  - contains: {path: "spec.template.spec.containers[0].args", content: --deployment=blue-sidecar-operator}
- it: signs identities with a CA of the user's own
  set: {identity.caSecret: corporate}
  asserts:
  - contains: {path: "spec.template.spec.containers[0].args", content: --identity-ca-dir=/etc/sidecar-operator/identity-ca}
  - equal:
      path: spec.template.spec.volumes
      value: [{name: identity-ca, secret: {secretName: corporate, defaultMode: 0440}}]
  - equal:
      path: "spec.template.spec.containers[0].volumeMounts"
      value: [{name: identity-ca, mountPath: /etc/sidecar-operator/identity-ca, readOnly: true}]
- it: knows its pod and namespace from the downward API
  asserts:
  - equal:
      path: spec.template.spec.containers[0].env
      value:
      - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
      - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- it: takes images from a registry, by tag or by digest
  set:
    image: {registry: registry.example.com/team/, tag: "1.2"}
    sidecarImage.digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
  asserts:
  - equal: {path: "spec.template.spec.containers[0].image", value: "registry.example.com/team/sidecar-operator:1.2"}
  - contains:
      path: spec.template.spec.containers[0].args
      content: --sidecar-image=localhost/sidecar@sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
- it: listens where the control plane of a private cluster may call
  set: {webhook.port: 8443}
  asserts:
  - contains: {path: "spec.template.spec.containers[0].args", content: "--webhook-address=[::]:8443"}
  - equal: {path: "spec.template.spec.containers[0].ports[0].containerPort", value: 8443}
- it: is scheduled where the values say
  set:
    priorityClassName: system-cluster-critical
    nodeSelector: {role: infra}
    tolerations: [{key: infra, operator: Exists}]
    affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: []}}}
    imagePullSecrets: [pull]
    podAnnotations: {a: b}
    podLabels: {c: d}
  asserts:
  - equal: {path: spec.template.spec.priorityClassName, value: system-cluster-critical}
  - equal: {path: spec.template.spec.nodeSelector.role, value: infra}
  - equal: {path: "spec.template.spec.tolerations[0].key", value: infra}
  - exists: {path: spec.template.spec.affinity.nodeAffinity}
  - equal: {path: spec.template.spec.imagePullSecrets, value: [{name: pull}]}
  - equal: {path: spec.template.metadata.annotations.a, value: b}
  - equal: {path: spec.template.metadata.labels.c, value: d}
- it: spreads over nodes and zones
  asserts:
  - equal: {path: "spec.template.spec.topologySpreadConstraints[0].topologyKey", value: kubernetes.io/hostname}
  - equal: {path: "spec.template.spec.topologySpreadConstraints[1].topologyKey", value: topology.kubernetes.io/zone}
- it: takes labels and annotations that it has itself, but for those that select its pods
  set:
    podLabels: {app.kubernetes.io/name: other, app.kubernetes.io/version: "7", team: platform}
    podAnnotations: {kubectl.kubernetes.io/default-container: other}
  asserts:
  - isSubset:
      path: spec.template.metadata.labels
      content: {app.kubernetes.io/name: sidecar-operator, app.kubernetes.io/version: "7", team: platform}
  - equal: {path: spec.template.metadata.annotations, value: {kubectl.kubernetes.io/default-container: other}}
- it: bounds sidecars by plain numbers too
  set: {bounds.maxResources: {cpu: 0, memory: 1073741824}}
  asserts:
  - contains: {path: "spec.template.spec.containers[0].args", content: --max-cpu=0}
  - contains: {path: "spec.template.spec.containers[0].args", content: --max-memory=1073741824}
- it: moves every port, for nodes on which the defaults are in use
  set: {hostNetwork: true, relay.enabled: true, webhook.port: 9443, ports: {metrics: 9080, identity: 9444, relay: 9445}}
  asserts:
  - equal:
      path: spec.template.spec.containers[0].ports
      value:
      - {name: webhook, containerPort: 9443, protocol: TCP}
      - {name: identity, containerPort: 9444, protocol: TCP}
      - {name: relay, containerPort: 9445, protocol: TCP}
      - {name: http, containerPort: 9080, protocol: TCP}
  - contains: {path: "spec.template.spec.containers[0].args", content: "--admin-address=[::]:9080"}
  - contains: {path: "spec.template.spec.containers[0].args", content: "--identity-address=[::]:9444"}
  - contains: {path: "spec.template.spec.containers[0].args", content: "--relay-address=[::]:9445"}
- it: skips used ports when it chooses one
  set: {relay.enabled: true, webhook.port: 8443, ports.metrics: 8444}
  asserts:
  - contains: {path: "spec.template.spec.containers[0].args", content: "--identity-address=[::]:8445"}
  - contains: {path: "spec.template.spec.containers[0].args", content: "--relay-address=[::]:8446"}
- it: overrides single probe timings
  set: {startupProbe.failureThreshold: 300, livenessProbe.initialDelaySeconds: 20, readinessProbe.timeoutSeconds: 5}
  asserts:
  - equal: {path: "spec.template.spec.containers[0].startupProbe.failureThreshold", value: 300}
  - equal: {path: "spec.template.spec.containers[0].livenessProbe.initialDelaySeconds", value: 20}
  - equal:
      path: spec.template.spec.containers[0].readinessProbe
      value: {httpGet: {path: /readyz, port: http}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 2}
- it: passes on how to pull the sidecar's image
  set: {sidecarImage.pullPolicy: Always, sidecarImage.pullSecrets: [mirror, registry]}
  asserts:
  - contains: {path: "spec.template.spec.containers[0].args", content: --sidecar-image-pull-policy=Always}
  - contains: {path: "spec.template.spec.containers[0].args", content: --sidecar-image-pull-secret=mirror}
  - contains: {path: "spec.template.spec.containers[0].args", content: --sidecar-image-pull-secret=registry}
- it: passes on the cluster's networks
  set: {clusterNetworks: [10.0.0.0/8, "2001:db8::/48"]}
  asserts:
  - contains: {path: "spec.template.spec.containers[0].args", content: "--cluster-networks=10.0.0.0/8,2001:db8::/48"}
