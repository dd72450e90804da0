# Unit tests for `promtool test rules`. check.py renders rules.yaml from the chart.
rule_files: [rules.yaml]
tests:
- name: SidecarWithoutLiveBackend
  interval: 1m
  input_series:
  - {series: 'sidecar_http_backend_up{namespace="shop", pod="down", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_http_connections{namespace="shop", pod="empty", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_http_connections{namespace="shop", pod="unchecked", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_http_backend_weight{namespace="shop", pod="unchecked", listener="web"}', values: 1+0x20}
  - {series: 'sidecar_http_backend_up{namespace="shop", pod="serving", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_http_requests_total{namespace="shop", pod="serving", listener="web", code="2xx"}', values: 0+60x20}
  - {series: 'sidecar_http_backend_up{namespace="shop", pod="healthy", listener="web"}', values: 1+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarWithoutLiveBackend", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="down"}', value: 1}, {labels: '{pod="empty"}', value: 1}]
- name: SidecarChecksFailWhileRequestsSucceed
  interval: 1m
  input_series:
  - {series: 'sidecar_http_backend_up{namespace="shop", pod="down", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_http_backend_up{namespace="shop", pod="serving", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_http_requests_total{namespace="shop", pod="serving", listener="web", code="2xx"}', values: 0+60x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarChecksFailWhileRequestsSucceed", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="serving"}', value: 1}]
- name: SidecarTcpWithoutLiveBackend
  interval: 1m
  input_series:
  - {series: 'sidecar_tcp_backend_up{namespace="shop", pod="down", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_tcp_connections{namespace="shop", pod="empty", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_tcp_connections{namespace="shop", pod="unchecked", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_tcp_backend_weight{namespace="shop", pod="unchecked", listener="web"}', values: 1+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarTcpWithoutLiveBackend", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="down"}', value: 1}, {labels: '{pod="empty"}', value: 1}]
- name: SidecarUdpWithoutLiveBackend
  interval: 1m
  input_series:
  - {series: 'sidecar_udp_backend_up{namespace="shop", pod="down", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_udp_sessions{namespace="shop", pod="empty", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_udp_sessions{namespace="shop", pod="unchecked", listener="web"}', values: 0+0x20}
  - {series: 'sidecar_udp_backend_weight{namespace="shop", pod="unchecked", listener="web"}', values: 1+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarUdpWithoutLiveBackend", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="down"}', value: 1}, {labels: '{pod="empty"}', value: 1}]
- name: SidecarSiteFailover
  interval: 1m
  input_series:
  - {series: 'sidecar_http_serving_site{namespace="shop", pod="standby"}', values: 1+0x20}
  - {series: 'sidecar_http_serving_site{namespace="shop", pod="primary"}', values: 0+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarSiteFailover", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="standby"}', value: 1}]
- name: SidecarErrors
  interval: 1m
  input_series:
  - {series: 'sidecar_http_outcomes_total{listener="broken", outcome="Success"}', values: 0+90x20}
  - {series: 'sidecar_http_outcomes_total{listener="broken", outcome="ServerError"}', values: 0+4x20}
  - {series: 'sidecar_http_outcomes_total{listener="broken", outcome="Refused"}', values: 0+4x20}
  - {series: 'sidecar_http_outcomes_total{listener="slow", outcome="Success"}', values: 0+0x20}
  - {series: 'sidecar_http_outcomes_total{listener="slow", outcome="Abandoned"}', values: 0+30x20}
  - {series: 'sidecar_http_outcomes_total{listener="polled", outcome="Success"}', values: 0+1x20}
  - {series: 'sidecar_http_outcomes_total{listener="polled", outcome="Abandoned"}', values: 0+2x20}
  - {series: 'sidecar_http_outcomes_total{listener="busy", outcome="Success"}', values: 0+900x20}
  - {series: 'sidecar_http_outcomes_total{listener="busy", outcome="Abandoned"}', values: 0+60x20}
  - {series: 'sidecar_http_outcomes_total{listener="s3", outcome="Success"}', values: 0+10x20}
  - {series: 'sidecar_http_outcomes_total{listener="s3", outcome="ClientError"}', values: 0+90x20}
  promql_expr_test:
  - expr: count by (listener) (ALERTS{alertname="SidecarErrors", alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{listener="broken"}', value: 1}
    - {labels: '{listener="slow"}', value: 1}
- name: SidecarMeshConnectionsFail
  interval: 1m
  input_series:
  - {series: 'sidecar_mesh_outcomes_total{direction="Outbound", protocol="Tcp", service="db", outcome="Refused"}', values: 0+30x20}
  - {series: 'sidecar_mesh_outcomes_total{direction="Outbound", protocol="Tcp", service="queue", outcome="Success"}', values: 0+99x20}
  - {series: 'sidecar_mesh_outcomes_total{direction="Outbound", protocol="Tcp", service="queue", outcome="Refused"}', values: 0+1x20}
  promql_expr_test:
  - expr: count by (service) (ALERTS{alertname="SidecarMeshConnectionsFail", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{service="db"}', value: 1}]
- name: SidecarStoreFull
  interval: 1m
  input_series:
  - {series: 'sidecar_kv_refused_writes_total{namespace="shop", pod="full"}', values: 0+1x20}
  - {series: 'sidecar_kv_refused_writes_total{namespace="shop", pod="recovered"}', values: 7+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarStoreFull", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="full"}', value: 1}]
- name: SidecarOverloaded
  interval: 1m
  input_series:
  - {series: 'sidecar_overload_rejections_total{namespace="shop", pod="small"}', values: 0+1x20}
  - {series: 'sidecar_overload_rejections_total{namespace="shop", pod="recovered"}', values: 7+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarOverloaded", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="small"}', value: 1}]
- name: SidecarCertificateExpires
  interval: 1m
  input_series:
  - {series: 'sidecar_tls_certificate_expiry_timestamp_seconds{namespace="shop", pod="expiring"}', values: 80000+0x20}
  - {series: 'sidecar_tls_certificate_expiry_timestamp_seconds{namespace="shop", pod="renewed"}', values: 90000+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarCertificateExpires", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="expiring"}', value: 1}]
- name: SidecarConfigurationRefused
  interval: 1m
  input_series:
  - {series: 'sidecar_config_last_reload_success{namespace="shop", pod="rejected"}', values: 0+0x20}
  - {series: 'sidecar_config_last_reload_success{namespace="shop", pod="applied"}', values: 1+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarConfigurationRefused", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="rejected"}', value: 1}]
- name: SidecarStoreStale
  interval: 1m
  input_series:
  - {series: 'sidecar_kv_staleness_seconds{namespace="shop", pod="stale"}', values: 0+60x20}
  - {series: 'sidecar_kv_staleness_seconds{namespace="shop", pod="synced"}', values: 5+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarStoreStale", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="stale"}', value: 1}]
- name: SidecarStoreWithoutPeers
  interval: 1m
  input_series:
  - {series: 'sidecar_kv_connected_peers{namespace="shop", pod="isolated"}', values: 0+0x20}
  - {series: 'sidecar_kv_peers{namespace="shop", pod="isolated"}', values: 2+0x20}
  - {series: 'sidecar_kv_connected_peers{namespace="shop", pod="single"}', values: 0+0x20}
  - {series: 'sidecar_kv_peers{namespace="shop", pod="single"}', values: 0+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarStoreWithoutPeers", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="isolated"}', value: 1}]
- name: SidecarWithoutIdentity
  interval: 1m
  input_series:
  - {series: 'sidecar_identity_request_failures_total{namespace="shop", pod="missing"}', values: 0+1x20}
  - {series: 'sidecar_identity_expiry_timestamp_seconds{namespace="shop", pod="missing"}', values: 0+0x20}
  - {series: 'sidecar_identity_request_failures_total{namespace="shop", pod="valid"}', values: 0+1x20}
  - {series: 'sidecar_identity_expiry_timestamp_seconds{namespace="shop", pod="valid"}', values: 9000+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarWithoutIdentity", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="missing"}', value: 1}]
- name: SidecarFileNotCurrent
  interval: 1m
  input_series:
  - {series: 'sidecar_file_current{namespace="shop", pod="stale"}', values: 0+0x20}
  - {series: 'sidecar_file_current{namespace="shop", pod="current"}', values: 1+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarFileNotCurrent", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="stale"}', value: 1}]
- name: SidecarDescriptorsUsedUp
  interval: 1m
  input_series:
  - {series: 'process_open_fds{namespace="shop", pod="sidecar"}', values: 95+0x20}
  - {series: 'process_max_fds{namespace="shop", pod="sidecar"}', values: 100+0x20}
  - {series: 'sidecar_build_info{namespace="shop", pod="sidecar"}', values: 1+0x20}
  - {series: 'process_open_fds{namespace="shop", pod="other"}', values: 95+0x20}
  - {series: 'process_max_fds{namespace="shop", pod="other"}', values: 100+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarDescriptorsUsedUp", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="sidecar"}', value: 1}]
- name: SidecarOperatorCertificateExpires
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_serving_certificate_expiry_timestamp_seconds{namespace="shop", pod="expiring"}', values: 80000+0x20}
  - {series: 'sidecar_operator_serving_certificate_expiry_timestamp_seconds{namespace="shop", pod="starting"}', values: 0+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarOperatorCertificateExpires", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="expiring"}', value: 1}]
- name: SidecarIdentityCaExpires
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_identity_ca_expiry_timestamp_seconds{namespace="shop", pod="missing"}', values: 0+0x20}
  - {series: 'sidecar_operator_identity_ca_expiry_timestamp_seconds{namespace="shop", pod="valid"}', values: 30000000+0x20}
  promql_expr_test:
  - expr: count by (pod) (ALERTS{alertname="SidecarIdentityCaExpires", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{pod="missing"}', value: 1}]
- name: SidecarIdentityFails
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_identity_refusals_total{cause="Busy"}', values: 0+1x20}
  - {series: 'sidecar_operator_identity_refusals_total{cause="Token"}', values: 0+1x20}
  promql_expr_test:
  - expr: count by (cause) (ALERTS{alertname="SidecarIdentityFails", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{cause="Busy"}', value: 1}]
- name: SidecarPolicyNotReady
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_policy_ready{policy_namespace="shop", policy="broken"}', values: 0+0x20}
  - {series: 'sidecar_operator_policy_ready{policy_namespace="shop", policy="fine"}', values: 1+0x20}
  promql_expr_test:
  - expr: count by (policy) (ALERTS{alertname="SidecarPolicyNotReady", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{policy="broken"}', value: 1}]
- name: SidecarPolicyImpaired
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_policy_impaired{policy_namespace="shop", policy="broken"}', values: 1+0x20}
  - {series: 'sidecar_operator_policy_impaired{policy_namespace="shop", policy="fine"}', values: 0+0x20}
  promql_expr_test:
  - expr: count by (policy) (ALERTS{alertname="SidecarPolicyImpaired", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{policy="broken"}', value: 1}]
- name: SidecarPodsMissed
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_policy_pods{policy_namespace="shop", policy="broken", state="missed"}', values: 2+0x20}
  - {series: 'sidecar_operator_policy_pods{policy_namespace="shop", policy="fine", state="current"}', values: 2+0x20}
  promql_expr_test:
  - expr: count by (policy) (ALERTS{alertname="SidecarPodsMissed", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{policy="broken"}', value: 1}]
- name: SidecarRolloutHalted
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_policy_rollout_halted{policy_namespace="shop", policy="broken"}', values: 1+0x20}
  - {series: 'sidecar_operator_policy_rollout_halted{policy_namespace="shop", policy="fine"}', values: 0+0x20}
  promql_expr_test:
  - expr: count by (policy) (ALERTS{alertname="SidecarRolloutHalted", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{policy="broken"}', value: 1}]
- name: the webhook fails
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_webhook_admissions_total{outcome="Failed"}', values: 0+1x20}
  promql_expr_test:
  - expr: count(ALERTS{alertname="SidecarWebhookFails", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{}', value: 1}]
- name: the webhook is overloaded
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_webhook_rejections_total{reason="Busy"}', values: 0+1x20}
  promql_expr_test:
  - expr: count(ALERTS{alertname="SidecarWebhookFails", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{}', value: 1}]
- name: denied pods are not a webhook failure
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_webhook_admissions_total{outcome="Denied"}', values: 0+1x20}
  promql_expr_test:
  - expr: count(ALERTS{alertname="SidecarWebhookFails", alertstate="firing"})
    eval_time: 20m
    exp_samples: []
- name: no replica leads
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_leading{pod="a"}', values: 0+0x20}
  promql_expr_test:
  - expr: count(ALERTS{alertname="SidecarOperatorWithoutLeader", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{}', value: 1}]
- name: one replica leads
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_leading{pod="a"}', values: 0+0x20}
  - {series: 'sidecar_operator_leading{pod="b"}', values: 1+0x20}
  promql_expr_test:
  - expr: count(ALERTS{alertname="SidecarOperatorWithoutLeader", alertstate="firing"})
    eval_time: 20m
    exp_samples: []
- name: webhook calls fail
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_build_info', values: 1+0x20}
  - {series: 'apiserver_admission_webhook_rejection_count{name="inject.sidecar.io", error_type="calling_webhook_error"}', values: 0+1x20}
  promql_expr_test:
  - expr: count(ALERTS{alertname="SidecarWebhookUnreachable", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{}', value: 1}]
- name: webhook calls fail open
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_build_info', values: 1+0x20}
  - {series: 'apiserver_admission_webhook_fail_open_count{name="inject-namespace-warn.sidecar.io"}', values: 0+1x20}
  promql_expr_test:
  - expr: count(ALERTS{alertname="SidecarWebhookUnreachable", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{}', value: 1}]
- name: the operator is gone
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_build_info', values: 1+0x10 stale}
  promql_expr_test:
  - expr: count(ALERTS{alertname="SidecarWebhookUnreachable", alertstate="firing"})
    eval_time: 20m
    exp_samples: [{labels: '{}', value: 1}]
- name: a brief outage, denied pods and other webhooks are ignored
  interval: 1m
  input_series:
  - {series: 'sidecar_operator_build_info', values: 1+0x20}
  - {series: 'apiserver_admission_webhook_rejection_count{name="inject.sidecar.io", error_type="calling_webhook_error"}', values: 0+0x14 3+0x5}
  - {series: 'apiserver_admission_webhook_rejection_count{name="inject.sidecar.io", error_type="no_error"}', values: 0+1x20}
  - {series: 'apiserver_admission_webhook_rejection_count{name="inject.example.com", error_type="calling_webhook_error"}', values: 0+1x20}
  promql_expr_test:
  - expr: count(ALERTS{alertname="SidecarWebhookUnreachable", alertstate="firing"})
    eval_time: 20m
    exp_samples: []
- name: the mesh denies calls
  interval: 1m
  input_series:
  - {series: 'sidecar_mesh_denied_total{direction="Inbound", transport="Tls", peer="shop/web"}', values: 0+6x20}
  - {series: 'sidecar_mesh_denied_total{direction="Outbound", transport="Tls", peer="shop/cart"}', values: 0+6x20}
  - {series: 'sidecar_mesh_denied_total{direction="Inbound", transport="Tls", peer="shop/once"}', values: 0+0x15 3+0x4}
  - {series: 'sidecar_mesh_denied_total{direction="Inbound", transport="Rejected", peer="10.0.0.1", port="80"}', values: 0+6x20}
  - {series: 'sidecar_mesh_denied_total{direction="Inbound", transport="Rejected", peer="10.0.0.2", port="80"}', values: 0+6x20}
  - {series: 'sidecar_mesh_denied_total{direction="Inbound", transport="Plaintext", port="81"}', values: 0+6x20}
  - {series: 'sidecar_mesh_denied_total{direction="Inbound", transport="Plaintext", port="9090"}', values: 0+0x20}
  - {series: 'sidecar_mesh_requests_total{direction="Inbound", transport="Plaintext", port="9090"}', values: 0+6x20}
  promql_expr_test:
  - expr: count by (peer) (ALERTS{alertname="SidecarMeshCallsDenied", alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{peer="shop/web"}', value: 1}
  - expr: count by (port) (ALERTS{alertname="SidecarMeshPlaintextCallers", alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{port="80"}', value: 1}
    - {labels: '{port="81"}', value: 1}
- name: SidecarMeshPlaintextFallback
  interval: 1m
  input_series:
  - {series: 'sidecar_mesh_requests_total{direction="Outbound", transport="Blocked", service="shop/cart"}', values: 0+6x20}
  - {series: 'sidecar_mesh_requests_total{direction="Outbound", transport="Refused", service="shop/db"}', values: 1+0x20}
  - {series: 'sidecar_mesh_requests_total{direction="Outbound", transport="Tls", service="shop/encrypted"}', values: 0+6x20}
  - {series: 'sidecar_mesh_requests_total{direction="Outbound", transport="Plaintext", service="shop/skipped"}', values: 0+6x20}
  - {series: 'sidecar_mesh_requests_total{direction="Outbound", transport="NoBackend", service="shop/empty"}', values: 0+6x20}
  - {series: 'sidecar_mesh_requests_total{direction="Outbound", transport="HandshakeFailed", service="shop/recovered"}', values: 0+6x8 48+0x11}
  - {series: 'sidecar_mesh_requests_total{direction="Outbound", transport="Refused", peer="10.0.0.1"}', values: 0+6x20}
  - {series: 'sidecar_mesh_open_connections{direction="Outbound", transport="Refused", service="shop/db"}', values: 1+0x20}
  promql_expr_test:
  - expr: count by (service) (ALERTS{alertname="SidecarMeshPlaintextFallback", alertstate="firing"})
    eval_time: 20m
    exp_samples:
    - {labels: '{service="shop/cart"}', value: 1}
    - {labels: '{service="shop/db"}', value: 1}
