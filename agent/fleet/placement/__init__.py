"""Shard placement, without I/O: slices, minimal rebalancing plans and exclusive handovers.

Agents receive a slot table, so lookups are constant-time and placement can change without upgrading them. `affinity` sets use a
bounded-load ring. Stateful sets move the slices that remove the most imbalance per key moved (Slicer, OSDI 2016), which plain
consistent hashing cannot do.

There is one lease per agent, because a lock per shard would put the store on the failover path. Electing a coordinator takes longer
than that lease lasts, so an exclusive owner suspends its streams until a new leader has sent the map.
"""
