agent: { id: web-1, region: local, zone: a }
listen: { egress: "127.0.0.1:15001", admin: "127.0.0.1:15020" }
services:
  web:
    hosts: ["*"]                       # Host header or absolute-form authority; "*", exact, "*.suffix"
    endpoints: ["127.0.0.1:9000"]      # host:port, weight and zone optional; DNS names are resolved and re-resolved
    cache: { enabled: true, ttl_default: 5m }
