# Sends 5% of requests to the new version. A header selects it explicitly.
services:
  shop:
    hosts: ["shop.local"]
    endpoints: ["127.0.0.1:9000"]
    routes:
      - name: on-purpose
        match: { headers: { X-Canary: "*" } }
        split: [{ service: shop-next, weight: 1 }]
      - name: share
        split: [{ service: shop, weight: 95 }, { service: shop-next, weight: 5 }]
  shop-next:
    endpoints: ["127.0.0.1:9001"]
