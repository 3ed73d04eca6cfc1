admin: { address: { socket_address: { address: 127.0.0.1, port_value: @admin_port@ } } }
# Without these limits, Envoy logs a warning at startup.
overload_manager:
  resource_monitors:
  - name: envoy.resource_monitors.global_downstream_max_connections
    typed_config:
      "@type": type.googleapis.com/envoy.extensions.resource_monitors.downstream_connections.v3.DownstreamConnectionsConfig
      max_active_downstream_connections: 20000
static_resources:
  listeners:
  - name: egress
    address: { socket_address: { address: 127.0.0.1, port_value: @port@ } }
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          # Statistics are on (the default). The access log is off for every proxy.
          stat_prefix: egress
          codec_type: HTTP1
          use_remote_address: true
          http_filters:
          # The built-in in-memory cache.
          - name: envoy.filters.http.cache
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.cache.v3.CacheConfig
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.http.cache.simple_http_cache.v3.SimpleHttpCacheConfig
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            virtual_hosts:
            - name: web
              domains: ["*"]
              routes:
              - match: { prefix: "/" }
                route:
                  cluster: web
                  timeout: 30s
                  # Matches the agent's default: connection failures and gateway errors of idempotent requests.
                  retry_policy: { retry_on: "connect-failure,refused-stream,gateway-error", num_retries: 2 }
  clusters:
  - name: web
    type: STATIC
    connect_timeout: 5s
    lb_policy: LEAST_REQUEST
    # An empty section enables outlier detection with its defaults.
    outlier_detection: {}
    circuit_breakers: { thresholds: [ { max_connections: 512, max_pending_requests: 1024, max_requests: 1024 } ] }
    load_assignment:
      cluster_name: web
      endpoints: [ { lb_endpoints: [ { endpoint: { address: { socket_address: { address: 127.0.0.1, port_value: @upstream_port@ } } } } ] } ]
