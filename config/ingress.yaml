# Peers reach the local application through the agent, so limits, caching and metrics apply to inbound requests.
listen: { ingress: "127.0.0.1:15006" }
application:
  endpoints: ["127.0.0.1:8080"]
  health: { path: /healthz, interval: 2s }
  cache: { enabled: true }
  rate_limits: [{ requests: 500, per: 1s, key: client }]
services:
  web: { hosts: ["*"], endpoints: ["127.0.0.1:9000"] }
