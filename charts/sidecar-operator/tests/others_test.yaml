suite: Service, PodDisruptionBudget, NetworkPolicy, FlowSchema, helm test
release:
  name: sidecar-operator
  namespace: sidecar-system
tests:
- it: has a quota for a system priority class
  template: templates/resourcequota.yaml
  set: {priorityClassName: system-cluster-critical}
  asserts:
  - equal: {path: "spec.scopeSelector.matchExpressions[0].values", value: [system-cluster-critical]}
- it: has no quota for other priority classes
  template: templates/resourcequota.yaml
  set: {priorityClassName: high}
  asserts:
  - hasDocuments: {count: 0}
- it: has more replicas under load where that is wanted
  template: templates/horizontalpodautoscaler.yaml
  set: {autoscaling.enabled: true, replicas: 3}
  asserts:
  - equal: {path: spec.minReplicas, value: 3}
  - equal: {path: spec.maxReplicas, value: 6}
- it: the API server reaches the webhook through its Service
  template: templates/service.yaml
  documentIndex: 0
  asserts:
  - equal: {path: metadata.name, value: sidecar-operator-webhook}
  - equal: {path: spec.ports, value: [{name: webhook, port: 443, targetPort: webhook, protocol: TCP}]}
- it: sidecars reach the identity's endpoint through its own Service
  template: templates/service.yaml
  documentIndex: 1
  asserts:
  - equal: {path: metadata.name, value: sidecar-operator-identity}
  - equal: {path: spec.ports, value: [{name: identity, port: 8443, targetPort: identity, protocol: TCP}]}
- it: a webhook on port 8443 leaves the identity's Service as it is, and its pods another port
  set: {webhook.port: 8443}
  asserts:
  - template: templates/service.yaml
    documentIndex: 1
    equal: {path: "spec.ports[0].port", value: 8443}
  - template: templates/deployment.yaml
    contains: {path: "spec.template.spec.containers[0].ports", content: {name: identity, containerPort: 8444, protocol: TCP}}
  - template: templates/deployment.yaml
    contains: {path: "spec.template.spec.containers[0].args", content: "--identity-address=[::]:8444"}
- it: one replica at a time is evicted, and a single one too
  template: templates/poddisruptionbudget.yaml
  asserts:
  - equal: {path: spec.maxUnavailable, value: 1}
- it: the PodDisruptionBudget can be left out
  template: templates/poddisruptionbudget.yaml
  set: {podDisruptionBudget.enabled: false}
  asserts:
  - hasDocuments: {count: 0}
- it: there is no NetworkPolicy unless it is wanted
  template: templates/networkpolicy.yaml
  asserts:
  - hasDocuments: {count: 0}
- it: the NetworkPolicy admits the ports of the operator
  template: templates/networkpolicy.yaml
  set: {networkPolicy.enabled: true}
  asserts:
  - equal:
      path: spec.ingress[0].ports
      value: [{port: webhook, protocol: TCP}, {port: identity, protocol: TCP}, {port: http, protocol: TCP}]
- it: only the lease of the release comes before other requests
  template: templates/flowschema.yaml
  asserts:
  - equal: {path: "spec.rules[0].subjects[0].serviceAccount", value: {name: sidecar-operator, namespace: sidecar-system}}
  - equal: {path: "spec.rules[0].resourceRules[0].resources", value: [leases]}
  - equal: {path: "spec.rules[0].resourceRules[0].namespaces", value: [sidecar-system]}
- it: the FlowSchema can be left out
  template: templates/flowschema.yaml
  set: {flowSchema.enabled: false}
  asserts:
  - hasDocuments: {count: 0}
- it: helm test asks the operator through its Service, and is no replica of it
  template: templates/tests/probe.yaml
  asserts:
  - equal: {path: 'metadata.annotations["helm.sh/hook"]', value: test}
  - equal:
      path: spec.containers[0].args
      value: [probe, "http://sidecar-operator-metrics.sidecar-system.svc:8080/readyz"]
  - notEqual: {path: 'metadata.labels["app.kubernetes.io/name"]', value: sidecar-operator}
  - equal: {path: spec.securityContext.runAsNonRoot, value: true}
  - equal: {path: "spec.containers[0].securityContext.capabilities.drop", value: [ALL]}
- it: long names of releases still make names
  template: templates/service.yaml
  release: {name: a-release-with-a-name-as-long-as-helm-lets-it-be-53c, namespace: platform}
  documentIndex: 0
  asserts:
  - equal: {path: metadata.name, value: a-release-with-a-name-as-long-as-helm-lets-it-be-webhook}
- it: names that YAML takes for numbers stay names
  set: {fullnameOverride: "2026", nameOverride: "1e3", priorityClassName: "7", "imagePullSecrets": ["0x1f"]}
  release: {name: "12", namespace: "007"}
  asserts:
  - template: templates/service.yaml
    documentIndex: 0
    equal: {path: metadata.namespace, value: "007"}
  - template: templates/service.yaml
    documentIndex: 0
    equal: {path: 'spec.selector["app.kubernetes.io/instance"]', value: "12"}
  - template: templates/service.yaml
    documentIndex: 0
    equal: {path: 'spec.selector["app.kubernetes.io/name"]', value: "1e3"}
  - template: templates/deployment.yaml
    equal: {path: metadata.name, value: "2026"}
  - template: templates/deployment.yaml
    equal: {path: spec.template.spec.serviceAccountName, value: "2026"}
  - template: templates/deployment.yaml
    equal: {path: spec.template.spec.priorityClassName, value: "7"}
  - template: templates/deployment.yaml
    equal: {path: "spec.template.spec.imagePullSecrets[0].name", value: "0x1f"}
- it: the notes say that the mesh needs NET_ADMIN or the node agent
  template: templates/NOTES.txt
  asserts:
  - matchRegexRaw: {pattern: "NET_ADMIN in an init container, or nodeAgent.enabled"}
