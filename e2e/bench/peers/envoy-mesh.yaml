# The client's Envoy in the mesh hop. Like the mesh, it verifies the server's identity and runs no health checks.
static_resources:
  listeners:
  - name: outbound
    address: {socket_address: {address: 127.0.0.1, port_value: 18080}}
    additional_addresses: [{address: {socket_address: {address: 127.0.0.1, port_value: 18081}}}]
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: outbound
          generate_request_id: false
          http_filters:
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
              suppress_envoy_headers: true
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              - {match: {prefix: /, grpc: {}}, route: {cluster: grpc, timeout: 0s}}
              - {match: {prefix: /}, route: {cluster: http, timeout: 0s}}
  - name: tcp
    address: {socket_address: {address: 127.0.0.1, port_value: 18082}}
    filter_chains:
    - filters:
      - name: envoy.filters.network.tcp_proxy
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.tcp_proxy.v3.TcpProxy
          stat_prefix: tcp
          cluster: tcp
  clusters:
  - name: http
    connect_timeout: 5s
    load_assignment:
      cluster_name: http
      endpoints:
      - lb_endpoints:
        - endpoint: {address: {socket_address: {address: @SERVER_IP@, port_value: 8080}}}
    transport_socket: &tls
      name: envoy.transport_sockets.tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        common_tls_context:
          tls_params: {tls_minimum_protocol_version: TLSv1_3, tls_maximum_protocol_version: TLSv1_3, ecdh_curves: ["@KEY_EXCHANGE@"]}
          tls_certificates:
          - certificate_chain: {filename: "@WORK@/mesh/identity/tls.crt"}
            private_key: {filename: "@WORK@/mesh/identity/tls.key"}
          validation_context:
            trusted_ca: {filename: "@WORK@/ca.pem"}
            match_typed_subject_alt_names: [{san_type: URI, matcher: {exact: "spiffe://cluster.local/ns/shop/sa/web"}}]
  - name: tcp
    connect_timeout: 5s
    circuit_breakers: {thresholds: [{max_connections: 4096}]}
    load_assignment:
      cluster_name: tcp
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 10.0.1.1, port_value: 8082}}}}]}]
    transport_socket: *tls
  - name: grpc
    connect_timeout: 5s
    load_assignment:
      cluster_name: grpc
      endpoints: [{lb_endpoints: [{endpoint: {address: {socket_address: {address: 10.0.1.1, port_value: 8081}}}}]}]
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config: {http2_protocol_options: {}}
    transport_socket:
      name: envoy.transport_sockets.tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        common_tls_context:
          alpn_protocols: [h2]
          tls_params: {tls_minimum_protocol_version: TLSv1_3, tls_maximum_protocol_version: TLSv1_3, ecdh_curves: ["@KEY_EXCHANGE@"]}
          tls_certificates:
          - certificate_chain: {filename: "@WORK@/mesh/identity/tls.crt"}
            private_key: {filename: "@WORK@/mesh/identity/tls.key"}
          validation_context:
            trusted_ca: {filename: "@WORK@/ca.pem"}
            match_typed_subject_alt_names: [{san_type: URI, matcher: {exact: "spiffe://cluster.local/ns/shop/sa/web"}}]
