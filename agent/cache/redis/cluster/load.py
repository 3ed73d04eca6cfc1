"""Measures slot load and its balance across primaries."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from agent.cache.redis.cluster.finding import INFO, WARNING, Finding, Thresholds
from agent.cache.redis.cluster.slots import SLOTS

EVEN_SHARE = 0.1
"""The fraction of the weight that is spread evenly over all slots, since empty slots will fill and empty nodes need slots."""


class SlotLoad(Struct, frozen=True):
    """`bytes` and `ops` (per second) are estimated from samples, and 0 if not sampled."""

    keys: int = 0
    bytes: int = 0
    ops: float = 0.0


class Measures(Struct, frozen=True):
    """Each measure's factor in a slot's weight. A measure without data is ignored."""

    keys: float = 1.0
    bytes: float = 1.0
    ops: float = 1.0


EMPTY = SlotLoad()


def weights(loads: Mapping[int, SlotLoad], measures: Measures | None = None) -> list[float]:
    """The share of the cluster's load by slot; the sum is 1."""
    chosen = measures or Measures()
    series: list[tuple[float, list[int] | list[float]]] = [
        (chosen.keys, [loads.get(slot, EMPTY).keys for slot in range(SLOTS)]),
        (chosen.bytes, [loads.get(slot, EMPTY).bytes for slot in range(SLOTS)]),
        (chosen.ops, [loads.get(slot, EMPTY).ops for slot in range(SLOTS)]),
    ]
    counted = [(factor, values, total) for factor, values in series if factor > 0 and (total := sum(values)) > 0]
    factors = sum(factor for factor, _, _ in counted)
    if not factors:
        return [1.0 / SLOTS] * SLOTS
    found = [EVEN_SHARE / SLOTS] * SLOTS
    for factor, values, total in counted:
        scale = (1.0 - EVEN_SHARE) * factor / factors / total
        for slot, value in enumerate(values):
            found[slot] += value * scale
    return found


def carried(owners: Sequence[str], weight: Sequence[float]) -> dict[str, float]:
    """The load of each node."""
    found: dict[str, float] = {}
    for owner, share in zip(owners, weight, strict=True):
        found[owner] = found.get(owner, 0.0) + share
    return found


def of_load(
    owners: Sequence[str], loads: Mapping[int, SlotLoad], names: Mapping[str, str], bounds: Thresholds, measures: Measures | None = None
) -> list[Finding]:
    """Find hot slots and overloaded primaries. `names` maps the serving primaries' IDs to addresses."""
    found: list[Finding] = []
    ops = sum(load.ops for load in loads.values())
    for slot, load in sorted(loads.items()):
        if ops > 0 and load.ops / ops >= bounds.hot_slot_share:
            message = f"{load.ops / ops:.0%} of all operations ({load.ops:.0f} per second)"
            fair = 1.0 / max(len(names), 1)
            advice = (
                "the slot exceeds a node's fair share, so moving it cannot help; split or replicate its hottest key"
                if load.ops / ops > fair
                else "`pilotfish redis plan` shows whether moving it or others helps"
            )
            where = f"slot {slot} on {names.get(owners[slot], 'nobody')}"
            found.append(Finding(WARNING, "hot_slot", where, message, f"below {bounds.hot_slot_share:.0%}", advice))
    load_of = carried(owners, weights(loads, measures))
    for id_, name in sorted(names.items(), key=lambda pair: pair[1]):
        over = load_of.get(id_, 0.0) * len(names) - 1.0
        if over > bounds.imbalance:
            message = f"{over:+.0%} over the mean of the primaries (keys, memory and operations together)"
            expected = f"within {bounds.imbalance:.0%}"
            found.append(Finding(INFO, "imbalance", name, message, expected, "`pilotfish redis plan` shows what to move"))
    return found
