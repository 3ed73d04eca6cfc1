"""The PostgreSQL shard router. docs/internals/database.md explains its protocols.

**The path of a statement.** `listener` accepts a client, and has a shard check its password. `client` relays statements
whose plan is cached straight from the socket callback. Everything else goes to the `session`, which handles one message at a time:

1. `plan_cache` gets a plan from `agent.database.sql`.
2. `routes` chooses the shards. The `transaction` joins them, with connections from `backends` on which no bucket can move away.
3. `statements` runs the plan: on one server, or through `cross_shard`, `inserts`, `claims`, `copying`, `copy_out` or
   `schema_statements`. `snapshot` makes the shards' snapshots agree.
4. `commit` ends the transaction on all its shards or none, and `commit_order` makes its locks hold across them.

In the background, `watcher` follows the shard map, and `recovery` finishes the commits that another router left behind.
`sql` plans without I/O, `postgres` speaks the wire protocol, and `admin` changes the schema and moves buckets.

**Invariants.**

- The shard map is stored on the shards, and changes in the same transaction as the data that it describes.
- A connection holds the shared fence lock, and a bucket changes its owner only under the exclusive lock. No clock decides it.
- A row on one shard decides each two-phase commit. No timeout does.
- The planner refuses a statement that it cannot divide among the shards.
- Values enter administrative SQL only through t-strings, which `sql.quoting` or psycopg quotes.

**Interface.** Applications connect with any PostgreSQL driver. The CLI and the coordinator call `admin`. No other subsystem imports this
one.
"""
