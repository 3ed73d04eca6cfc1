# One of two regions. Each is a separate cluster whose pods can reach the other's pod IPs (peered networks).
# Create the same Secret in both clusters, in the release namespace and in every agent namespace:
#   echo "[\"$(pilotfish cluster keys generate)\"]" > keyring.json
#   kubectl create secret generic fleet-keys --from-file=keyring.json
region: eu
fleet: { name: shop, existingSecret: fleet-keys }
coordinator:
  enabled: true
  config:
    cluster:
      # The coordinators are this region's gateways. This name must resolve to the other region's coordinators.
      wan: { seeds: ["coordinators.us.example:7947"] }
injector:
  agentConfig:
    services:
      # Prefer this region's endpoints, and fail over to the other region.
      catalogue:
        hosts: [catalogue]
        endpoints:
          - "catalogue.shop.svc:80"
          - { address: "catalogue.us.example:80", region: us }
        cache: { enabled: true }
