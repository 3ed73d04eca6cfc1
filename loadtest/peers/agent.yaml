# A minimal configuration, with the default protections, metrics and limits.
agent: { id: bench-1 }
listen: { egress: "127.0.0.1:@port@", admin: "127.0.0.1:@admin_port@" }
services:
  web:
    hosts: ["*"]
    endpoints: ["127.0.0.1:@upstream_port@"]
    cache: { enabled: true }
