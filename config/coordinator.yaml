# A coordinator for a fleet, alone and forgetful, for trying it out. docs/operations/coordinator.md has three replicas that last.
agent: { id: coordinator-1 }
listen: { admin: "127.0.0.1:15021" }
coordinator:
  listen: "127.0.0.1:15040"
  store: { kind: memory }
  anonymous: admin # on loopback alone; elsewhere give tokens or certificates
