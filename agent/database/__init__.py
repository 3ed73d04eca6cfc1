"""The PostgreSQL shard router.

**The path of a statement.** `listener` accepts a client, and has a shard check its password. `client` relays statements
whose plan is cached straight from the socket callback. Everything else goes to the `session`, which handles one message at a time:

1. `plan_cache` gets a plan from `agent.database.sql`.
2. `routes` chooses the shards. The `transaction` joins them, with connections from `backends` on which no bucket can move away.
3. `statements` runs the plan: on one server, or through `cross_shard`, `inserts`, `claims`, `copying`, `copy_out` or
   `schema_statements`. `snapshot` makes the shards' snapshots agree.
4. `commit` ends the transaction on all its shards or none, and `commit_order` makes its locks hold across them.

In the background, `watcher` follows the shard map, and `recovery` finishes the commits that another router left behind.
`sql` plans without I/O, `postgres` speaks the wire protocol, and `admin` changes the schema and moves buckets.

**On each shard,** a sharded table is a hash-partitioned table with only that shard's partitions. They are in the schema `pilotfish_data`,
and moved ones in `pilotfish_retired` until cleanup. The schema `pilotfish` has the map, commit decisions, load reports and our functions.
A query that went to the wrong shard would return no rows and no error, which the fence prevents. A paused router either blocks a move or,
after `fence_timeout`, loses its connections. Advisory locks do not reach replicas, so a replica read checks the map's version instead.
A command holds the *operator* advisory lock on every shard, and a client's DDL shares it on the home shard.

**Invariants.**

- The shard map is stored on the shards, and changes in the same transaction as the data that it describes. Routing therefore needs no
  coordinator. The highest version is current.
- A connection holds the shared fence lock, and a bucket changes its owner only under the exclusive lock. No clock decides it.
- A row on one shard decides each two-phase commit. No timeout does.
- The planner refuses a statement that it cannot divide among the shards.
- Values enter administrative SQL only through t-strings, which `sql.quoting` or psycopg quotes.

**Interface.** Applications connect with any PostgreSQL driver. The CLI and the coordinator call `admin`. No other subsystem imports this
one.
"""
