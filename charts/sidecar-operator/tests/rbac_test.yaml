suite: The operator's rights
templates:
- templates/rbac.yaml
release:
  name: sidecar-operator
  namespace: sidecar-system
tests:
- it: hold no wildcard, and can neither escalate, bind nor impersonate
  asserts:
  - documentIndex: 0
    matchRegex: &verbs {path: "rules[*].verbs[*]", pattern: ^(get|list|watch|create|update|patch|delete)$}
  - documentIndex: 2
    matchRegex: *verbs
  - documentIndex: 0
    notMatchRegex: &resources {path: "rules[*].resources[*]", pattern: '\*'}
  - documentIndex: 2
    notMatchRegex: *resources
  - documentIndex: 0
    notMatchRegex: {path: "rules[*].apiGroups[*]", pattern: '\*'}
- it: read no Secret but the operator's own
  asserts:
  - documentIndex: 0
    notEqual: {path: "rules[*].resources[*]", value: secrets}
  - documentIndex: 2
    contains:
      path: rules
      content: {apiGroups: [""], resources: [secrets], resourceNames: [sidecar-operator-certificates], verbs: [get, list, watch, update]}
  - documentIndex: 2
    contains:
      path: rules
      content: {apiGroups: [""], resources: [secrets], resourceNames: [sidecar-operator-identity], verbs: [get, update]}
- it: change no webhook but the operator's own
  asserts:
  - documentIndex: 0
    contains:
      path: rules
      content:
        apiGroups: [admissionregistration.k8s.io]
        resources: [mutatingwebhookconfigurations]
        resourceNames: [sidecar-operator]
        verbs: [get, list, watch, patch]
- it: read pods, Services, Namespaces and nodes, and change none of them but Services
  asserts:
  - documentIndex: 0
    contains:
      path: rules
      content: {apiGroups: [""], resources: [pods, services, namespaces, nodes], verbs: [get, list, watch]}
  - documentIndex: 0
    contains:
      path: rules
      content: {apiGroups: [""], resources: [services], verbs: [create, patch, delete]}
- it: read routes, and change nothing of them but their status
  asserts:
  - documentIndex: 0
    contains:
      path: rules
      content: {apiGroups: [gateway.networking.k8s.io], resources: [httproutes, grpcroutes, referencegrants], verbs: [get, list, watch]}
  - documentIndex: 0
    contains:
      path: rules
      content: {apiGroups: [gateway.networking.k8s.io], resources: [httproutes/status, grpcroutes/status], verbs: [update]}
- it: evict pods only where the platform wants that
  documentIndex: 0
  asserts:
  - notContains:
      path: rules
      any: true
      content: {resources: [pods/eviction]}
- it: evict pods where it does
  documentIndex: 0
  set: {eviction.enabled: true}
  asserts:
  - contains:
      path: rules
      content: {apiGroups: [""], resources: [pods/eviction], verbs: [create]}
  - contains:
      path: rules
      content: {apiGroups: [apps], resources: [statefulsets, daemonsets], verbs: [get]}
  - contains:
      path: rules
      content: {apiGroups: [apps], resources: [replicasets], verbs: [get]}
- it: see whether the webhook's configuration is there where cert-manager writes its caBundle
  documentIndex: 0
  set: {eviction.enabled: true, certificates.certManager.enabled: true}
  asserts:
  - contains:
      path: rules
      content:
        apiGroups: [admissionregistration.k8s.io]
        resources: [mutatingwebhookconfigurations]
        resourceNames: [sidecar-operator]
        verbs: [get]
- it: ask who may read metrics only where not everyone may
  documentIndex: 0
  asserts:
  - notContains:
      path: rules
      any: true
      content: {resources: [subjectaccessreviews]}
- it: let readers get the metrics and nothing else
  documentIndex: 4
  set: {monitoring.authentication.enabled: true}
  asserts:
  - equal: {path: metadata.name, value: sidecar-operator-metrics-reader}
  - equal: {path: rules, value: [{nonResourceURLs: [/metrics], verbs: [get]}]}
- it: are smaller where cert-manager keeps the certificate
  set: {certificates.certManager.enabled: true}
  asserts:
  - documentIndex: 0
    notContains:
      path: rules
      any: true
      content: {resources: [mutatingwebhookconfigurations]}
  - documentIndex: 2
    notContains:
      path: rules
      any: true
      content: {resourceNames: [sidecar-operator-certificates]}
  - documentIndex: 2
    contains:
      path: rules
      any: true
      content: {resources: [leases], resourceNames: [sidecar-operator-cert-manager]}
- it: go to the ServiceAccount of the release
  release: {name: blue, namespace: platform}
  asserts:
  - documentIndex: 1
    equal: {path: subjects, value: [{kind: ServiceAccount, name: blue-sidecar-operator, namespace: platform}]}
  - documentIndex: 1
    equal: {path: roleRef.name, value: blue-sidecar-operator}
  - documentIndex: 3
    equal: {path: subjects, value: [{kind: ServiceAccount, name: blue-sidecar-operator, namespace: platform}]}
