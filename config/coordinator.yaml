# A single in-memory coordinator for evaluation. See docs/operations/coordinator.md for three durable replicas.
agent: { id: coordinator-1 }
listen: { admin: "127.0.0.1:15021" }
coordinator:
  listen: "127.0.0.1:15040"
  store: { kind: memory }
  anonymous: admin # allowed only on loopback; otherwise use tokens or certificates
