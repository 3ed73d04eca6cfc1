"""The fleet: what puts agents into pods, identifies them, and decides for all of them. None of it is on a request's path.

| Runs in | Package | Job |
|---|---|---|
| The injector | `injector` | Adds agents to pods, issues their certificates and serves discovery |
| The coordinator | `coordinator` | Receives reports, and decides on shards (with `placement`), scaling, rollouts and incidents |
| Each agent | `control` | Sends reports, follows the coordinator's documents and holds a lease |
| Each agent | `shards`, `discovery`, `identity`, `insights` | Apply shard maps, Services and certificates, and predict failures |

`kubernetes` is their API client. `placement`, `control.core` and the coordinator's `core` packages do no I/O.

**The path of a decision,** such as moving a shard.

1. Each agent's `control.client` sends a heartbeat every second, and a report every five.
2. The leading coordinator records them (`coordinator.fleet`), and its part `coordinator.shards` plans a move.
3. The leader commits the new map to its `coordinator.store`, and then publishes it (`coordinator.topics`).
4. Each agent installs the map in its proxy (`shards.service`), and reports the version that it has.

**Invariants.**

- Without a coordinator, an agent keeps using its last documents. It starts without the injector, since its configuration is in its pod.
- An agent's lease ends before the coordinator reassigns its exclusive shards.
- Every transaction of a leader checks that it still leads.
- Injection is idempotent.

**Interface.** A feature adds a section to the reports with `ControlClient.report`, follows a document with `follow`, and runs logic on the
leader as a `coordinator.part.Part`. Operators use the coordinator's HTTP API and Kubernetes annotations.
"""
