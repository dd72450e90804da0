# The store, as in a policy's spec.s3: region, endpoint, caSecret and credentialsSecret. The jobs' policy must have the
# same region and endpoint.
s3:
  region: ""

# Settings for all readers, as in a policy's spec.s3.cache: revalidateAfter, immutable and kmsObjects. If you set
# zones, set it in the jobs' policy too.
cache: {}

# The ServiceAccounts of this namespace that may use the cache. The store still authorizes each of them.
readers: ["*"]

# The members spread over the zones. With AWS S3, each zone that runs jobs needs one.
replicas: 3

persistence:
  # The size of each member's volume, in Gi or Ti. The cache uses up to 90% of it.
  size: 100Gi
  # Empty selects the cluster's default class.
  storageClassName: ""
  # Keeps the volumes, with their unencrypted data, after scaling down or uninstalling.
  retain: false

# The sidecar's resources. The page cache counts against the limit, which bounds the data that is served from memory.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {cpu: "2", memory: 2Gi}

serviceAccount:
  # Members need an AWS role only for `kubectl sidecar cache warm` without --through.
  annotations: {}

# A pod needs one container besides the injected sidecar.
pauseImage: registry.k8s.io/pause:3.10
imagePullSecrets: []

# On OpenShift, set runAsUser and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
