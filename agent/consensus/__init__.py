"""Consensus: one order for keys, locks, elections and counters, within a region or across all of them.

| Package | Job |
|---|---|
| `raft`, `pbft`, `replica` | The protocols and their common types, without I/O |
| `machine` | The deterministic state machine |
| `wal` | The write-ahead log and snapshots |
| `modes` | Selects the protocol, and switches it between epochs |
| `hierarchy` | The global group, in which each region is one member |
| `state` | The application API: `/v1/kv`, locks, elections and watches |

**The path of a write.**

1. `state` turns the request into a command, and `forwarder` takes it to the leader.
2. `host` batches the commands of one event-loop iteration into one proposal, one log write and one message per peer.
3. Once a quorum has the entry on disk, `applier` applies it to the `machine`, and the caller gets the outcome.

Concurrent reads share one ReadIndex round, and wait at most 1 ms for the next (`host`). In a group of three, a follower's request
already confirms the leader's quorum, so it needs no heartbeat round. An agent without a replica sends its reads to one (`remote_reads`).
The leader selects the voters with `placement`.

**Invariants.**

- A member persists before it sends, and its identity belongs to its log, so it never votes twice.
- A command with a session executes once, however often it is retried.
- The machine reads no clock. It takes its time from the log (`machine_time`).
- Applying and snapshotting run in short slices, and members snapshot at different indexes.

**Interface.** Features call `service`. Scenes use `state.client` and strong documents `state.api`, with the commands in `machine.commands`.
"""
