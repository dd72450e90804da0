suite: The node agent
templates:
- templates/nodeagent.yaml
- templates/deployment.yaml
tests:
- it: is off by default
  asserts:
  - template: templates/nodeagent.yaml
    hasDocuments: {count: 0}
  - template: templates/deployment.yaml
    notContains: {path: "spec.template.spec.containers[0].args", content: --node-agent}
- it: is announced to the operator
  set: {nodeAgent.enabled: true}
  template: templates/deployment.yaml
  asserts:
  - contains: {path: "spec.template.spec.containers[0].args", content: --node-agent}
- it: may only get pods
  set: {nodeAgent.enabled: true}
  template: templates/nodeagent.yaml
  documentIndex: 1
  asserts:
  - equal: {path: rules, value: [{apiGroups: [""], resources: [pods], verbs: [get]}]}
- it: runs the sidecar image on every Linux node
  set: {nodeAgent.enabled: true, sidecarImage.tag: "7", sidecarImage.pullSecrets: [pull]}
  template: templates/nodeagent.yaml
  documentIndex: 3
  asserts:
  - equal: {path: "spec.template.spec.containers[0].image", value: "localhost/sidecar:7"}
  - equal: {path: "spec.template.spec.containers[0].securityContext.privileged", value: true}
  - equal: {path: spec.template.spec.imagePullSecrets, value: [{name: pull}]}
  - equal: {path: spec.template.spec.hostPID, value: true}
  - equal: {path: spec.template.spec.hostNetwork, value: true}
  - equal: {path: spec.template.spec.tolerations, value: [{operator: Exists}]}
- it: is not selected by the operator's Services
  set: {nodeAgent.enabled: true}
  template: templates/nodeagent.yaml
  documentIndex: 3
  asserts:
  - equal: {path: 'spec.template.metadata.labels["app.kubernetes.io/name"]', value: sidecar-node-agent}
