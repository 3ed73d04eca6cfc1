"""Routing decisions for sharded PostgreSQL. Nothing here does I/O, and PostgreSQL's own parser reads the SQL.

`planner` turns a statement and the `shard_map` into a `plan.StatementPlan`. It uses `analysis`, which proves which shard keys the
statement can touch, and `effects`, which accounts for its functions and session state. A plan is cached, and picks its shard from each
execution's values.

A statement that needs several shards is rewritten. `scatter` splits it into a query for each shard and one that merges their rows. If it
does not divide by the key, `gather` brings the rows of its tables to one shard. `split_insert` and `job_queue` cover INSERT and row
claims. Whatever cannot be proven right is refused.

`schema_change` applies DDL to all shards. It is a generator of `calls`, so that the router and the commands can both drive it.
"""
