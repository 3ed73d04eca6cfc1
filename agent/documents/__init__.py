"""A replicated store of documents. Its applications (`chat`, `rooms`, `scenes`, `events`) lie above it, and register an `extension`.

A request enters at `api`, on any agent. `forwarding` takes it to the agent that owns the document's partition. There a handler turns it
into an edit, `consistency` waits for whatever its level needs, and `service` queues it for the storage thread.

That thread (`engine`) runs all waiting jobs as one batch: one statement loads what they need, and one commits what they changed.
`replica` applies an edit with the CRDTs of `agent.core.crdt`, and logs it as a change. `partitions` holds the current format, `legacy`
the first one, and `storage` the SQL of both engines. Everything that the storage thread calls may block.

After the commit, the change goes two ways. `replication` streams the log to other regions, and `changes` pushes it to the agents whose
clients watch that document.

`docs/internals/document-replication.md` explains the protocols.
"""
