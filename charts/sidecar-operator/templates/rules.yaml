{{- if .Values.monitoring.rules.enabled }}
{{- $expiry := .Values.monitoring.rules.certificateExpiry }}
{{- $seconds := include "sidecar-operator.seconds" $expiry }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "sidecar-operator.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "sidecar-operator.monitoringLabels" . | nindent 4 }}
spec:
  groups:
  - name: sidecars
    rules:
    - alert: SidecarWithoutLiveBackend
      # Every backend is down, or there are none. Failing checks alone are not enough, because the last site is still tried.
      expr: |-
        (
          sum by (namespace, pod, listener) (sidecar_http_backend_up) == 0
          or
          sum by (namespace, pod, listener) (sidecar_http_connections) unless sum by (namespace, pod, listener) (sidecar_http_backend_weight)
        )
        unless
        sum by (namespace, pod, listener) (rate(sidecar_http_requests_total{code="2xx"}[2m])) > 0
      for: 1m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarWithoutLiveBackend") | nindent 8 }}
        summary: {{ `Listener {{ $labels.listener }} of {{ $labels.namespace }}/{{ $labels.pod }} has no healthy backend` | quote }}
        description: Requests are failing. Run `sidecar top` in the pod to list the backends. The sidecar's log shows why each backend is down.
    - alert: SidecarTcpWithoutLiveBackend
      # Without health checks, every discovered backend is treated as healthy.
      expr: |-
        (
          sum by (namespace, pod, listener) (sidecar_tcp_backend_up) == 0
          or
          sum by (namespace, pod, listener) (sidecar_tcp_connections) unless sum by (namespace, pod, listener) (sidecar_tcp_backend_weight)
        )
        unless
        sum by (namespace, pod, listener) (rate(sidecar_tcp_backend_connected_total[2m])) > 0
      for: 1m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarTcpWithoutLiveBackend") | nindent 8 }}
        summary: {{ `TCP listener {{ $labels.listener }} of {{ $labels.namespace }}/{{ $labels.pod }} has no healthy backend` | quote }}
        description: New connections are being closed. The sidecar's log shows why each backend is down.
    - alert: SidecarUdpWithoutLiveBackend
      expr: |-
        (
          sum by (namespace, pod, listener) (sidecar_udp_backend_up) == 0
          or
          sum by (namespace, pod, listener) (sidecar_udp_sessions) unless sum by (namespace, pod, listener) (sidecar_udp_backend_weight)
        )
        unless
        sum by (namespace, pod, listener) (rate(sidecar_udp_received_datagrams_total[2m])) > 0
      for: 1m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarUdpWithoutLiveBackend") | nindent 8 }}
        summary: {{ `UDP listener {{ $labels.listener }} of {{ $labels.namespace }}/{{ $labels.pod }} has no healthy backend` | quote }}
        description: Datagrams are being dropped. The sidecar's log shows why each backend is down.
    - alert: SidecarSiteFailover
      expr: max by (namespace, pod, listener, site) (sidecar_http_serving_site) > 0
      for: 5m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarSiteFailover") | nindent 8 }}
        summary: {{ `Listener {{ $labels.listener }} of {{ $labels.namespace }}/{{ $labels.pod }} has failed over to site {{ $labels.site }}` | quote }}
        description: The preferred sites have no healthy backend. Requests succeed, but may be slower or return older data. The sidecar's log shows why each backend is down.
    - alert: SidecarChecksFailWhileRequestsSucceed
      expr: |-
        sum by (namespace, pod, listener) (sidecar_http_backend_up) == 0
        and
        sum by (namespace, pod, listener) (rate(sidecar_http_requests_total{code="2xx"}[2m])) > 0
      for: 5m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarChecksFailWhileRequestsSucceed") | nindent 8 }}
        summary: {{ `All health checks for listener {{ $labels.listener }} of {{ $labels.namespace }}/{{ $labels.pod }} are failing, but requests succeed` | quote }}
        description: The sidecar is using the last site's backends despite their failing checks. Fix the health check's path or port, or repair the backends.
    - alert: SidecarErrors
      # Clients also cancel requests for reasons of their own, so those have a higher threshold.
      expr: |-
        sum by (namespace, listener) (rate(sidecar_http_outcomes_total{outcome=~"ServerError|Refused"}[5m]))
        /
        sum by (namespace, listener) (rate(sidecar_http_outcomes_total[5m]))
        > 0.05
        or
        (sum by (namespace, listener) (rate(sidecar_http_outcomes_total{outcome="Abandoned"}[5m])) > 0.05)
        /
        sum by (namespace, listener) (rate(sidecar_http_outcomes_total[5m]))
        > 0.2
      for: 10m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarErrors") | nindent 8 }}
        summary: {{ `{{ $value | humanizePercentage }} of requests to listener {{ $labels.listener }} in {{ $labels.namespace }} are failing` | quote }}
        description: These requests returned 5xx after all retries, broke off, or timed out at the client. Run `kubectl sidecar check` in the namespace for the cause and the fix.
    - alert: SidecarCertificateExpires
      expr: min by (namespace, pod, file) (sidecar_tls_certificate_expiry_timestamp_seconds) - time() < {{ $seconds }}
      for: 5m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarCertificateExpires") | nindent 8 }}
        summary: {{ `A certificate in {{ $labels.namespace }}/{{ $labels.pod }} expires in {{ $value | humanizeDuration }}` | quote }}
        description: {{ `{{ $labels.file }} has not been renewed, or the new certificate failed to load. Check sidecar_tls_reload_failures_total and the sidecar's log.` | quote }}
    - alert: SidecarConfigurationRefused
      expr: sidecar_config_last_reload_success == 0
      for: 5m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarConfigurationRefused") | nindent 8 }}
        summary: {{ `The sidecar in {{ $labels.namespace }}/{{ $labels.pod }} has rejected all or part of its configuration` | quote }}
        description: The rejected parts keep their previous configuration, if there is one. The sidecar's /status endpoint and log show the cause and how to fix it.
    - alert: SidecarStoreStale
      expr: sidecar_kv_staleness_seconds > 300
      for: 5m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarStoreStale") | nindent 8 }}
        summary: {{ `The key-value store in {{ $labels.namespace }}/{{ $labels.pod }} has not synced with its peers for {{ $value | humanizeDuration }}` | quote }}
        description: Applications may read stale values. Run `sidecar kv status` in the pod to find unreachable peers, and check the sidecar's log.
    - alert: SidecarStoreFull
      expr: increase(sidecar_kv_refused_writes_total[5m]) > 0
      for: 5m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarStoreFull") | nindent 8 }}
        summary: {{ `The key-value store in {{ $labels.namespace }}/{{ $labels.pod }} is full and rejects writes` | quote }}
        description: Writes get status 507. Delete keys, or raise kv.maxSize.
    - alert: SidecarStoreWithoutPeers
      expr: sidecar_kv_connected_peers == 0 and sidecar_kv_peers > 0
      for: 5m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarStoreWithoutPeers") | nindent 8 }}
        summary: {{ `The key-value store in {{ $labels.namespace }}/{{ $labels.pod }} cannot reach any peer` | quote }}
        description: Keys may be missing, and new writes will be lost with the pod. The sidecar's /ready endpoint and log show whether the cause is a missing identity or the network.
    - alert: SidecarWithoutIdentity
      # A sidecar that needs no identity never requests one.
      expr: |-
        increase(sidecar_identity_request_failures_total[15m]) > 0
        and
        sidecar_identity_expiry_timestamp_seconds < time()
      for: 5m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarWithoutIdentity") | nindent 8 }}
        summary: {{ `The sidecar in {{ $labels.namespace }}/{{ $labels.pod }} has no valid identity certificate` | quote }}
        description: Listeners and sites that use tls.identity reject traffic, and the key-value store cannot replicate. The sidecar's log shows why no certificate was issued.
    - alert: SidecarFileNotCurrent
      expr: sidecar_file_current == 0
      for: 10m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarFileNotCurrent") | nindent 8 }}
        summary: {{ `File {{ $labels.file }} in {{ $labels.namespace }}/{{ $labels.pod }} is out of date` | quote }}
        description: The application keeps the last valid version, if there is one. The sidecar's /ready endpoint and log show whether the source is missing or invalid.
    - alert: SidecarDescriptorsUsedUp
      expr: process_open_fds / process_max_fds > 0.9 and on (namespace, pod, container) sidecar_build_info
      for: 5m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarDescriptorsUsedUp") | nindent 8 }}
        summary: {{ `The sidecar in {{ $labels.namespace }}/{{ $labels.pod }} is using {{ $value | humanizePercentage }} of its file descriptors` | quote }}
        description: New connections will stall once the limit is reached. Shrink client connection pools or raise the container runtime's limit.
    - alert: SidecarOverloaded
      expr: increase(sidecar_overload_rejections_total[5m]) > 0
      for: 5m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarOverloaded") | nindent 8 }}
        summary: {{ `The sidecar in {{ $labels.namespace }}/{{ $labels.pod }} sheds load for lack of memory` | quote }}
        description: Requests get status 503, and connections are reset. Raise the memory limit of the sidecar, or add replicas.
    - alert: SidecarMeshConnectionsFail
      # SidecarErrors covers HTTP requests, because each Service of the mesh has a listener.
      expr: |-
        sum by (namespace, service, port) (rate(sidecar_mesh_outcomes_total{direction="Outbound", protocol="Tcp", outcome=~"Refused|Abandoned"}[5m]))
        /
        sum by (namespace, service, port) (rate(sidecar_mesh_outcomes_total{direction="Outbound", protocol="Tcp"}[5m]))
        > 0.05
      for: 10m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarMeshConnectionsFail") | nindent 8 }}
        summary: {{ `{{ $value | humanizePercentage }} of connections from {{ $labels.namespace }} to port {{ $labels.port }} of {{ or $labels.service "pods or external servers" }} are failing` | quote }}
        description: The destination refuses the connections or does not accept them in time. Run `kubectl sidecar edges` in the namespace to see the callers.
    - alert: SidecarMeshCallsDenied
      # Only the called pod counts every denial.
      expr: sum by (namespace, peer, service, port) (rate(sidecar_mesh_denied_total{direction="Inbound", transport="Tls"}[5m])) > 0
      for: 10m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarMeshCallsDenied") | nindent 8 }}
        summary: {{ `The mesh does not admit calls from {{ $labels.peer }} to port {{ $labels.port }} in {{ $labels.namespace }}` | quote }}
        description: Strict mode rejects these calls, and Permissive mode only counts them. Run `kubectl sidecar edges` in the namespace, and add the caller to mesh.allow if it is legitimate.
    - alert: SidecarMeshPlaintextCallers
      # Plaintext that the rules admit is not counted as denied. The peers are addresses, which can be numerous.
      expr: sum by (namespace, port, transport) (rate(sidecar_mesh_denied_total{direction="Inbound", transport!="Tls"}[5m])) > 0
      for: 10m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarMeshPlaintextCallers") | nindent 8 }}
        summary: {{ `Port {{ $labels.port }} in {{ $labels.namespace }} receives plaintext calls that the mesh does not admit` | quote }}
        description: Strict mode rejects these calls, and Permissive mode serves them. Run `kubectl sidecar edges` in the namespace to find the callers. Mesh them, or admit them with mesh.open or networks.
    - alert: SidecarMeshPlaintextFallback
      # A long-lived TCP connection is counted as a call only once. Even Strict mode may call an unmeshed pod by its address.
      expr: |-
        sum by (namespace, service, transport) (
          rate(sidecar_mesh_requests_total{direction="Outbound", transport=~"Refused|Blocked|HandshakeFailed|ClusterIp"}[5m]) > 0
          or
          sidecar_mesh_open_connections{direction="Outbound", transport=~"Refused|Blocked|HandshakeFailed|ClusterIp"} > 0
        )
        unless
        sum by (namespace, service, transport) (sidecar_mesh_requests_total{service="", transport="Refused"})
      for: 10m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarMeshPlaintextFallback") | nindent 8 }}
        summary: {{ `Calls from {{ $labels.namespace }} to {{ or $labels.service "pod addresses" }} fall back to plaintext ({{ $labels.transport }})` | quote }}
        description: These calls are not encrypted, and would fail in Strict mode. Run `kubectl sidecar edges` in the namespace to see the callers and the cause.
  - name: sidecar-operator
    rules:
    - alert: SidecarWebhookFails
      expr: |-
        sum(rate(sidecar_operator_webhook_admissions_total{outcome="Failed"}[5m]) or vector(0))
        + sum(rate(sidecar_operator_webhook_rejections_total{reason=~"Slow|Busy"}[5m]) or vector(0)) > 0
      for: 5m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarWebhookFails") | nindent 8 }}
        summary: The sidecar webhook is failing to process admission requests
        description: Opted-in pods are being rejected, and their controllers will retry. The operator's log shows whether policies cannot be read or the webhook is overloaded.
    - alert: SidecarOperatorWithoutLeader
      expr: (sum(sidecar_operator_leading) or vector(0)) == 0
      for: 5m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarOperatorWithoutLeader") | nindent 8 }}
        summary: The sidecar operator has no leader
        description: Policy changes are not applied and certificates are not renewed. If no replica is running, opted-in pods are also rejected. Running pods are unaffected.
    - alert: SidecarOperatorCertificateExpires
      expr: min by (namespace, pod) (sidecar_operator_serving_certificate_expiry_timestamp_seconds > 0) - time() < {{ $seconds }}
      for: 5m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarOperatorCertificateExpires") | nindent 8 }}
        summary: {{ `The webhook certificate of {{ $labels.pod }} expires in {{ $value | humanizeDuration }}` | quote }}
        description: Once it expires, opted-in pods will be rejected. The leader's log shows why renewal is failing.
    - alert: SidecarIdentityCaExpires
      # Rotation starts when a third of the CA's lifetime remains, and takes at most a week with the default values.
      expr: min by (namespace, pod) (sidecar_operator_identity_ca_expiry_timestamp_seconds) - time() < {{ div (include "sidecar-operator.seconds" ((.Values.identity).caValidity | default "365d")) 6 }}
      for: 15m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarIdentityCaExpires") | nindent 8 }}
        summary: {{ `The identity CA of operator replica {{ $labels.pod }} is missing or about to expire` | quote }}
        description: Without a CA, sidecars cannot get the certificates that key-value replication and tls.identity require. Check the leader's log.
    - alert: SidecarIdentityFails
      expr: sum by (cause) (rate(sidecar_operator_identity_refusals_total{cause=~"Busy|ApiServer|Authority"}[5m])) > 0
      for: 10m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarIdentityFails") | nindent 8 }}
        summary: {{ `The operator is failing to issue sidecar certificates ({{ $labels.cause }})` | quote }}
        description: Sidecars will retry, and keep using their current certificates until they expire. Check the operator's log.
    - alert: SidecarPolicyNotReady
      expr: max by (policy_namespace, policy) (sidecar_operator_policy_ready) == 0
      for: 10m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarPolicyNotReady") | nindent 8 }}
        summary: {{ `Policy {{ $labels.policy_namespace }}/{{ $labels.policy }} is not Ready` | quote }}
        description: Its sidecars keep all or part of their previous configuration. Run `kubectl describe` on the policy to see the cause and how to fix it.
    - alert: SidecarPolicyImpaired
      expr: max by (policy_namespace, policy) (sidecar_operator_policy_impaired) == 1
      for: 10m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarPolicyImpaired") | nindent 8 }}
        summary: {{ `Sidecars of policy {{ $labels.policy_namespace }}/{{ $labels.policy }} are degraded` | quote }}
        description: The policy's Healthy condition names the first affected pod and what it is missing, such as an identity, key-value peers, a cache or a file.
    - alert: SidecarPodsMissed
      expr: max by (policy_namespace, policy) (sidecar_operator_policy_pods{state="missed"}) > 0
      for: 15m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarPodsMissed") | nindent 8 }}
        summary: {{ `{{ $value }} pods of policy {{ $labels.policy_namespace }}/{{ $labels.policy }} are running without a sidecar` | quote }}
        description: They were created before they opted in, or while injection was disabled. Recreate them to inject the sidecar.
    - alert: SidecarRolloutHalted
      expr: max by (policy_namespace, policy) (sidecar_operator_policy_rollout_halted) == 1
      for: 5m
      labels:
        severity: warning
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarRolloutHalted") | nindent 8 }}
        summary: {{ `The image rollout for policy {{ $labels.policy_namespace }}/{{ $labels.policy }} is halted because a canary pod failed` | quote }}
        description: No more pods will get the new image. The policy's Healthy condition names the pod and the failure.
    - alert: SidecarWebhookUnreachable
      # The operator cannot count calls that never arrive, so this uses the API server's metrics. Calls for warn-only
      # namespaces fail open. The last clause also works where the API server is not scraped.
      expr: |-
        (sum(rate(apiserver_admission_webhook_rejection_count{name=~"inject.*[.]sidecar[.]io", error_type="calling_webhook_error"}[5m])) or vector(0))
        + (sum(rate(apiserver_admission_webhook_fail_open_count{name=~"inject.*[.]sidecar[.]io"}[5m])) or vector(0)) > 0
        or
        absent(sidecar_operator_build_info)
      for: 5m
      labels:
        severity: critical
      annotations:
        {{- include "sidecar-operator.runbook" (list $ "SidecarWebhookUnreachable") | nindent 8 }}
        summary: The API server cannot reach the sidecar webhook, or the operator is down
        description: Opted-in pods are being rejected, or start without a sidecar in warn-only namespaces. Running pods are unaffected. Check the operator's pods and the network path from the API server.
{{- end }}
