"""Collects metrics of the replicated state."""

from typing import TYPE_CHECKING

from agent.framework.metrics import Families

if TYPE_CHECKING:
    from agent.state.api import StateApi


PREFIX = "pilotfish_state_"


def state_metrics(families: Families, api: "StateApi") -> None:
    stats = api.stats
    for name, value in (
        ("reads", api.reads.asked),
        ("read_rounds", api.reads.rounds),
        ("replayed", stats.replayed),
        ("waiting", len(api.waits)),
        ("watches", stats.watches),
        ("watch_events", stats.events),
        ("watches_compacted", stats.compacted),
        ("watches_slow", stats.slow),
    ):
        families.add(PREFIX + name, (), value)
    machine = api.service.machine
    if machine is None:
        return
    for name, value in (
        ("revision", machine.revision),
        ("keys", len(machine.kv.records)),
        ("bytes", machine.kv.bytes),
        ("history_events", len(machine.kv.history)),
        ("history_bytes", machine.kv.history.bytes),
        ("leases", len(machine.leases.table)),
        ("sessions", len(machine.sessions.table)),
        ("idempotency_keys", len(machine.once.table)),
        ("locks", len(machine.locks.table)),
        ("elections", len(machine.elections.table)),
        ("counters", len(machine.counters.table)),
        ("barriers", len(machine.barriers.table)),
    ):
        families.add(PREFIX + name, (), value)
