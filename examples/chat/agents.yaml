# The agents' configurations. `cluster` and `control` are copied from the ConfigMap `pilotfish-injector`.
apiVersion: v1
kind: ConfigMap
metadata: { name: chat-agent }
data:
  pilotfish.yaml: |
    application:
      shards: { set: "${PILOTFISH_CONTROL_SERVICE}", key: ["path:/rooms/{key}"] }
    egress: { unmatched: pass }
    control: { directory: /var/lib/pilotfish/control }
    cluster:
      name: pilotfish
      bind: 0.0.0.0:7946
      discovery: { dns: [pilotfish-coordinator-peers.pilotfish.svc] }
      keyring_file: /etc/pilotfish-secret/keyring.json
---
apiVersion: v1
kind: ConfigMap
metadata: { name: web-agent }
data:
  pilotfish.yaml: |
    services:
      chat:
        hosts: [chat]
        shards: { set: chat, key: ["path:/rooms/{key}"] }
        cache: { enabled: true }
      chat-canary:
        shards: { set: chat-canary, key: ["path:/rooms/{key}"] }
        cache: { enabled: true }
    egress: { unmatched: pass }
    control: { directory: /var/lib/pilotfish/control }
    cluster:
      name: pilotfish
      bind: 0.0.0.0:7946
      discovery: { dns: [pilotfish-coordinator-peers.pilotfish.svc] }
      keyring_file: /etc/pilotfish-secret/keyring.json
