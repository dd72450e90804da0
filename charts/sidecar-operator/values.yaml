# `charts/generate` builds the values table in README.md from these comments. Each value needs its own comment,
# which must make sense without the surrounding keys.

# Overrides the chart name in the names of all objects.
nameOverride: ""

# Overrides the base name of all objects, which is otherwise derived from the release name.
fullnameOverride: ""

# Number of operator replicas. All replicas serve admission requests; the elected leader also runs the controller.
replicas: 2

autoscaling:
  # Create a HorizontalPodAutoscaler that scales the operator between `replicas` and `autoscaling.maxReplicas` based on
  # CPU usage. Requires metrics-server. With Helm 4, disabling autoscaling later requires `helm upgrade
  # --force-conflicts`.
  enabled: false
  # Maximum number of operator replicas when autoscaling is enabled.
  maxReplicas: 6
  # Autoscaling target for the operator's average CPU usage, as a percentage of its CPU request.
  cpu: 200

# Registry for both images, with an optional path, such as `registry.example.com/team`. Ignored for a `repository` that
# starts with a host name. If empty, the default images use the prefix `localhost/`, which matches the images that `make
# image` builds for loading into nodes.
imageRegistry: ""

image:
  # Registry of the operator image, with an optional path. Overrides `imageRegistry`.
  registry: ""
  # Repository of the operator image.
  repository: sidecar-operator
  # Tag of the operator image. If empty, the chart's app version is used.
  tag: ""
  # Digest of the operator image, such as `sha256:...`. Takes precedence over the tag.
  digest: ""
  # Pull policy of the operator image.
  pullPolicy: IfNotPresent

sidecarImage:
  # Registry of the default sidecar image, with an optional path. Overrides `imageRegistry`.
  registry: ""
  # Repository of the default sidecar image, which is injected unless a policy specifies another image.
  repository: sidecar
  # Tag of the default sidecar image. If empty, the chart's app version is used.
  tag: ""
  # Digest of the default sidecar image. Takes precedence over the tag.
  digest: ""
  # Pull policy of the sidecar image, for policies without `injection.imagePullPolicy`.
  pullPolicy: IfNotPresent
  # Secrets for pulling the sidecar image, which are added to every injected pod. They must exist in the pod's namespace.
  pullSecrets: []

bounds:
  # Sidecar images that policies may use in addition to `sidecarImage`, such as `registry.example.com/team/sidecar:*`. A
  # trailing `*` is a wildcard. If empty, any image is allowed.
  images: []
  maxResources:
    # Maximum CPU request or limit of a sidecar, such as `500m`. Policies and pods that exceed it are rejected. If
    # empty, there is no maximum.
    cpu: ""
    # Maximum memory request or limit of a sidecar, such as `512Mi`. Policies and pods that exceed it are rejected. If
    # empty, there is no maximum.
    memory: ""
  # Injection modes that policies and pods may use: `Native`, `Container` or both. If empty, both are allowed.
  modes: []

eviction:
  # Allow the operator to evict pods whose sidecar is outdated or missing. It evicts pods only for policies that set
  # `injection.onChange` or `injection.onMissed` to `Restart`.
  enabled: false

# Secrets in the release namespace for pulling the operator image. For injected pods, see
# `sidecarImage.pullSecrets`.
imagePullSecrets: []

crds:
  # Install and upgrade the CRDs with the chart. Uninstalling the release keeps the CRDs and all policies. If `false`,
  # apply the manifests in `crds/` yourself.
  install: true

webhook:
  # Container port of the admission webhook. By default, the control plane of a private GKE cluster can reach only ports
  # 443 and 10250.
  port: 10250
  # How long the API server waits for the admission webhook. On timeout, an opted-in pod is rejected, and its controller
  # retries.
  timeoutSeconds: 5
  # Namespaces that the admission webhook skips, in addition to `kube-system` and the release namespace. Their pods
  # never get a sidecar and are never rejected.
  excludedNamespaces: []
  # Annotations for the webhook configurations. The chart adds `admissions.enforcer/disabled: "true"` for AKS,
  # unless you set that key.
  annotations: {}

admissionPolicy:
  # Create ValidatingAdmissionPolicies that reject opted-in pods that have no sidecar, and policies that lose a guard by
  # mistake. If `false`, another mutating webhook can remove the sidecar unnoticed, a pod may start without the `fsGroup`
  # or `shareProcessNamespace` that its policy requires, and an empty `authentication:` can open a listener.
  enabled: true

certificates:
  # Lifetime of the CA that signs the webhook's serving certificate. The operator rotates the CA before it expires,
  # without interrupting admission.
  caValidity: 365d
  # Lifetime of the webhook's serving certificate, which is renewed automatically.
  leafValidity: 7d
  certManager:
    # Have cert-manager, instead of the operator, issue the webhook's serving certificate. Requires cert-manager and its
    # CA injector.
    enabled: false
    # The cert-manager issuer of the webhook's serving certificate, as `{group, kind, name}`. The issuer must provide
    # its CA certificate in `ca.crt`. If empty, the chart creates a CA that cert-manager manages.
    issuerRef: {}

identity:
  # Secret in the release namespace with your own CA (`tls.crt` and `tls.key`) for signing the sidecars' mutual TLS
  # certificates. The Secret can be managed by cert-manager. Updating it rotates the CA without failed connections. If
  # empty, the operator generates a CA.
  caSecret: ""
  # Trust domain of sidecar identities, which have the form `spiffe://TRUSTDOMAIN/ns/NAMESPACE/sa/ACCOUNT`. Use
  # different trust domains for clusters that must not trust each other's ServiceAccounts. A change takes effect as
  # certificates are renewed; in the meantime, sidecars in the old and new trust domains reject each other.
  trustDomain: cluster.local
  # Lifetime of the CA that signs sidecar certificates. Must be at least four times `identity.certificateValidity`. The
  # operator rotates the CA before it expires, without failed connections.
  caValidity: 365d
  # Lifetime of a sidecar's identity certificate, at least `2m`. Sidecars renew it after about two thirds of its
  # lifetime; the remaining third is the margin for an operator outage.
  certificateValidity: 24h

relay:
  # Have sidecars watch their configuration and endpoints through the operator, for clusters where the sidecars' own
  # watches would overload the API server. If no operator replica responds, sidecars keep their last known state. They
  # fall back to the API server after 1 to 10 minutes, or immediately if they have no backends left. The operator needs
  # extra memory for all EndpointSlices in the cluster and for one connection per sidecar (see
  # `docs/operations/cluster.md`).
  enabled: false

# Networks of the cluster's pods and Services, as CIDR ranges. Meshed pods call other addresses directly. Empty means the
# private ranges, 100.64.0.0/10, and the networks around the cluster's Services, nodes and their pod ranges.
clusterNetworks: []

nodeAgent:
  # Run a privileged DaemonSet that installs the rules of `capture: Redirect`, so that pods need no privileges. The
  # release namespace must allow privileged pods. After disabling it, recreate the pods that used it.
  enabled: false
  # Priority class of the node agent's pods. Pods that need the agent cannot start on a node without it.
  priorityClassName: system-node-critical

flowSchema:
  # Create a FlowSchema that gives the operator's leader election the same API priority as the built-in controllers'. If
  # `false`, the leader can lose its lease when the API server is overloaded, which delays policy changes.
  enabled: true

log:
  # Log level of the operator: `error`, `warn`, `info`, `debug` or `trace`.
  level: info
  # Log format of the operator: `json` or `text`.
  format: json

resources:
  requests:
    # CPU request of each operator replica. There is no CPU limit, because throttling the webhook delays pod creation.
    cpu: 50m
    # Memory request of each operator replica.
    memory: 64Mi
  limits:
    # Memory limit of each operator replica. Memory usage grows with the number of pods and policies in the cluster,
    # and by about 40 KiB for each meshed pod.
    memory: 512Mi

serviceAccount:
  # Annotations for the operator's ServiceAccount.
  annotations: {}

policyRoles:
  # Aggregate SidecarPolicy permissions into the built-in ClusterRoles, so that `edit` and `admin` can write a
  # namespace's policies and `view` can read them.
  enabled: true

# Annotations for the operator's pods.
podAnnotations: {}

# Additional labels for the operator's pods.
podLabels: {}

# Priority class of the operator's pods. Consider `system-cluster-critical`, because opted-in pods cannot be created
# while the webhook is down.
priorityClassName: ""

# Run the operator on the host network, for clusters whose API server cannot reach pod IPs, such as EKS with a custom
# CNI plugin. You must also change `webhook.port`, because the kubelet uses 10250.
hostNetwork: false

ports:
  # Container port for the operator's metrics and probes. With `hostNetwork`, all container ports must be free on the
  # nodes. The Services' ports do not change.
  metrics: 8080
  # Container port on which sidecars request certificates. If `0`, the first unused port from 8443 is used.
  identity: 0
  # Container port of the relay. If `0`, the first unused port from 8444 is used.
  relay: 0

startupProbe:
  # Seconds between the operator's startup probes. Each probe also accepts `initialDelaySeconds`.
  periodSeconds: 1
  # Timeout of the operator's startup probe.
  timeoutSeconds: 1
  # Number of consecutive failures that the operator's startup probe allows.
  failureThreshold: 60

livenessProbe:
  # Seconds between the operator's liveness probes.
  periodSeconds: 10
  # Timeout of the operator's liveness probe.
  timeoutSeconds: 2
  # Number of consecutive failures that the operator's liveness probe allows.
  failureThreshold: 3

readinessProbe:
  # Seconds between the operator's readiness probes.
  periodSeconds: 2
  # Timeout of the operator's readiness probe.
  timeoutSeconds: 2
  # Number of consecutive failures that the operator's readiness probe allows.
  failureThreshold: 2

# Node selector for the operator's pods.
nodeSelector: {}

# Tolerations for the operator's pods.
tolerations: []

# Affinity rules for the operator's pods, which are also always spread across nodes and zones.
affinity: {}

podDisruptionBudget:
  # Create a PodDisruptionBudget that allows only one operator replica to be evicted at a time.
  enabled: true

networkPolicy:
  # Create a NetworkPolicy that limits traffic to the operator to its webhook, metrics, identity and, if enabled,
  # relay ports. These ports accept any source, because a NetworkPolicy cannot select the API server.
  enabled: false

monitoring:
  # Additional labels for the PodMonitors, the PrometheusRule and the dashboard ConfigMap, such as `{release:
  # kube-prometheus-stack}` if your Prometheus selects monitors by label.
  labels: {}
  authentication:
    # Serve the operator's metrics over TLS on the webhook port, and only to clients that are authorized to `get` the
    # `/metrics` URL. If `false`, metrics are served without authentication on `ports.metrics`.
    enabled: false
    # Secret in the release namespace whose `token` key holds the token that Prometheus uses to scrape the operator. The
    # token's ServiceAccount must be bound to the ClusterRole `NAME-metrics-reader`.
    tokenSecret: prometheus-token
  podMonitors:
    # Create PodMonitors that scrape the operator and every injected pod in the namespaces that Prometheus can read.
    # Sidecar metrics get a `policy` label. Requires the Prometheus Operator's CRDs.
    enabled: false
    # Scrape interval of the PodMonitors.
    interval: 30s
  dashboard:
    # Create a ConfigMap with a Grafana dashboard, labelled `grafana_dashboard: "1"` so that the Grafana chart's sidecar
    # loads it. The dashboard relies on the labels that the PodMonitors add.
    enabled: false
  rules:
    # Create a PrometheusRule with alerts for the operator and the sidecars. The alerts rely on the labels that the
    # PodMonitors add. Requires the Prometheus Operator's CRDs.
    enabled: false
    # Alert when a certificate expires within this time. Must be less than a third of `certificates.leafValidity`, which
    # is when the operator renews its serving certificate.
    certificateExpiry: 24h
    # URL at which you publish `docs/alerts.md`. Each alert links to its runbook there. If empty, alerts have no runbook
    # links.
    runbooks: ""
