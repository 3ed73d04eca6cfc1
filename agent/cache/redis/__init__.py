"""The Redis client behind cache tiers L2 and L3. Without a tier, only its configuration and interfaces are imported.

The keys, in which `%`, `{` and `}` are percent-encoded:

- `<prefix>:o:<namespace>:{<key>}`: a record (version, times, tags, payload) and its fill lease.
- `<prefix>:t:{<namespace>:<tag>}`: the timestamp of the tag's last purge.
- `<prefix>:p:{<namespace>}`: the purge log and its index, a sorted set without a TTL.
- `<prefix>:n:{<namespace>}`: the timestamp of the newest write or load, while that is ahead of the server's clock.
- `<prefix>:l:{<name>:<hash of key>}`: a bucket of a shared token limit.
- `<prefix>:probe:<n>`: health probes.
- `<prefix>:s`: in L3, the cross-region invalidation stream.
- `<prefix>:far:…`: in L2, the stream's read position, and the region's demand for each key.

A purge records a timestamp instead of deleting keys. Redis has no tag index, and a key set per tag would grow without bound.

The agent has its own client, which pipelines the calls to a node on one hiredis connection. That allows per-node breakers and
client-side tracking, which redis-py's asyncio client lacks. It also needs less CPU. A record and its lease share one key, because a
two-key script gets `TRYAGAIN` throughout a slot migration.
"""
