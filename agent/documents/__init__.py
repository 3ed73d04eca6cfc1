"""A store of documents that replicates between regions and merges concurrent changes, on SQLite or PostgreSQL.

**The path of a write** leads down this table. Each layer imports only those below it, which `.importlinter` enforces:

| Layer | Job | Runs on |
|---|---|---|
| `api` | Takes a request on any agent, and turns it into an edit or a read at the owner | The event loop |
| `consistency`, `changes`, `subjects`, `upkeep` | Wait for a level; notify watchers; spread erasures; renew leases | The event loop |
| `remote_cache` | Serves other owners' popular documents, and checks them against the database at each use | The event loop |
| `forwarding` | Takes an operation to the agent that owns the document's partition | The event loop |
| `service`, `renderings`, `scanner` | Queue jobs for the storage thread; cache documents as JSON; run long reads | The event loop |
| `engine` | Runs all waiting jobs as one batch: one statement loads what they need, and one commits | The storage thread |
| `migrations`, `replication` | Convert what earlier releases have stored; stream the logs to other regions | The storage thread |
| `partitions`, `erasure` | Hold the stored format; remove a subject's data | The storage thread |
| `replica`, `store` | Apply an edit with the CRDTs of `agent.documents.crdt`, and log it as a change | The storage thread |
| `storage` | The SQL of both engines | Any thread but the event loop's |

Everything that the storage thread calls may block. `events` follows the changes, and `destinations` delivers them to webhooks, brokers
and search indexes.

**Invariants.**

- Each of the 32 partitions has one owner in a region, and a former owner's commit fails.
- Nothing is acknowledged, shown or replicated before its commit.
- Changes apply in causal order, and replicas that have the same changes hold the same documents.
- Only `migrations` knows the formats of earlier releases.

**Interface.** Chat, rooms and scenes use `interface`, `text_index`, the keys, and the data types in `crdt`, `yjs` and `search`.
They describe their changes by extending `events.events`. `cells` connects the stores of several clusters.
Role-play's cells and backups, which move stored data, also use the lower layers.
"""
