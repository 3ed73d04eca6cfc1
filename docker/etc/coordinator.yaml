# One replica that stores its state on a volume. See docs/operations/coordinator.md for three.
agent: { id: coordinator }
listen: { health: "0.0.0.0:15021" }
cluster: { name: coordinators, seeds: ["coordinator:7946"], plaintext: true }
consensus: { data: /var/lib/pilotfish/consensus, voters: 1, bootstrap: [coordinator] }
coordinator:
  listen: 0.0.0.0:15040
  store: { kind: group }
  anonymous: viewer
  # The token is "laptop". compose.yaml publishes this port only on the host's loopback.
  tokens: [{ name: laptop, role: admin, sha256: 5eec0dc419aa8337bf725f026fda9c78c1cb1c642eeaff9d6e1112f37783e942 }]
  agents: { bind: "0.0.0.0:7950", security: { plaintext: true } }
  recovery: { mode: drain } # an instance that is predicted to fail gets no traffic until its application restarts
database:
  shards: { a: "postgresql://shop@postgres/shop", b: "postgresql://shop@postgres-b/shop" }
  password: laptop
  tables: { visits: { key: name } }
