# Only what tests read: the annotations that the webhook adds to a pod's creation, and the watches of sidecars.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
- level: Metadata
  verbs: [create]
  resources: [{group: "", resources: [pods]}]
- level: Metadata
  verbs: [watch]
  userGroups: ["system:serviceaccounts"]
- level: None
