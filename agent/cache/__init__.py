"""Caching of HTTP responses and application objects: in memory (L1), among peers, and in regional (L2) and global (L3) Redis.

| Package | Job |
|---|---|
| `http` | The rules of RFC 9111, and the in-memory store of responses. `agent.proxy.cache` applies them to requests |
| `objects` | The cache behind `/v1/objects`: reads, writes, fills and coherence |
| `eviction` | The policies that both stores use |
| `peers` | The cache that the agents of a region share, with one owner for each key |
| `redis` | The client of the tiers, and in `manager` the rebalancing and repair of a Redis Cluster |
| `prefetch` | Predicts the next requests, and decides which are worth fetching |

`http`, `eviction`, `prefetch`, `objects.core`, `peers.core` and `redis.cluster` do no I/O.

**The path of an object read.**

1. `objects.api` parses the request, and `objects.service` returns a fresh copy from L1 if there is one.
2. `objects.reading` asks the namespace's tiers, checks the record against the purge log (`objects.purges`), and stores it in L1.
3. After a miss, `objects.filling` gives one request in the fleet the fill lease. The others wait for its load.

A write gets a version in `objects.writing` and goes to the tiers. `objects.coherence` then invalidates the other agents' copies.

**Invariants.**

- Versions have a total order that extends causality, and a tier never replaces a record with an older one.
- A fill that began before an invalidation of its key is not stored.
- A purge records a timestamp, and rejects every copy from before it.
- The loss of peers or Redis costs hits. A request waits for them only until its deadline.
- docs/concepts/coherence.md gives the bounds on staleness.

**Interface.** The proxy uses `http`, `prefetch`, `peers`, and the tiers and purge log of `redis`. Applications reach objects through
the routes in `objects.endpoints`. Operators' programs may use `redis.manager`.
"""
