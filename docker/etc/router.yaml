# A shard router alone, for the new version of the application and for `pilotfish database`.
agent: { id: shop-2 }
listen: { health: "0.0.0.0:15021" }
database:
  shards: { a: "postgresql://shop@postgres/shop", b: "postgresql://shop@postgres-b/shop" }
  password: laptop
  tables: { visits: { key: name } }
