# Least request with outlier detection. The second listener also hedges after three times the usual latency: on another
# backend, without the default backoff of up to 25 ms, and without the default limit of three retries at a time.
static_resources:
  listeners:
  - name: plain
    address: {socket_address: {address: 127.0.0.1, port_value: @ENVOY@}}
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: plain
          http_filters:
          - name: envoy.filters.http.router
            typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              - match: {prefix: /}
                route:
                  cluster: plain
  - name: hedging
    address: {socket_address: {address: 127.0.0.1, port_value: @ENVOY_HEDGING@}}
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: hedging
          http_filters:
          - name: envoy.filters.http.router
            typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router}
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              - match: {prefix: /}
                route:
                  cluster: hedging
                  hedge_policy: {hedge_on_per_try_timeout: true}
                  retry_policy:
                    retry_on: "5xx,connect-failure,refused-stream"
                    num_retries: 1
                    per_try_timeout: 0.03s
                    retry_back_off: {base_interval: 0.001s}
                    host_selection_retry_max_attempts: 5
                    retry_host_predicate:
                    - name: envoy.retry_host_predicates.previous_hosts
                      typed_config: {"@type": type.googleapis.com/envoy.extensions.retry.host.previous_hosts.v3.PreviousHostsPredicate}
  clusters:
  - name: plain
    type: STATIC
    lb_policy: LEAST_REQUEST
    connect_timeout: 5s
    circuit_breakers: {thresholds: [{max_retries: 1024}]}
    outlier_detection: {}
    load_assignment:
      cluster_name: plain
      endpoints:
      - lb_endpoints:
        - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: @UNEVEN@}}}
        - endpoint: {address: {socket_address: {address: 127.0.0.2, port_value: @UNEVEN@}}}
        - endpoint: {address: {socket_address: {address: 127.0.0.3, port_value: @UNEVEN@}}}
        - endpoint: {address: {socket_address: {address: 127.0.0.4, port_value: @UNEVEN@}}}
        - endpoint: {address: {socket_address: {address: 127.0.0.5, port_value: @UNEVEN@}}}
  - name: hedging
    type: STATIC
    lb_policy: LEAST_REQUEST
    connect_timeout: 5s
    circuit_breakers: {thresholds: [{max_retries: 1024}]}
    outlier_detection: {}
    load_assignment:
      cluster_name: hedging
      endpoints:
      - lb_endpoints:
        - endpoint: {address: {socket_address: {address: 127.0.0.1, port_value: @UNEVEN@}}}
        - endpoint: {address: {socket_address: {address: 127.0.0.2, port_value: @UNEVEN@}}}
        - endpoint: {address: {socket_address: {address: 127.0.0.3, port_value: @UNEVEN@}}}
        - endpoint: {address: {socket_address: {address: 127.0.0.4, port_value: @UNEVEN@}}}
        - endpoint: {address: {socket_address: {address: 127.0.0.5, port_value: @UNEVEN@}}}
