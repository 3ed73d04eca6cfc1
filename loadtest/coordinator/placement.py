"""Shard microbenchmarks: lookup µs, planning ms after an owner's failure and for rebalancing, and map size in bytes."""

import argparse
from collections.abc import Callable
from time import process_time
from typing import Any

from agent.core.placement.document import ShardMap, encode, rows_of, table_of
from agent.core.placement.handover import settle
from agent.core.placement.model import Loads, Member, Rules
from agent.core.placement.ring import plan_ring
from agent.core.placement.slicer import plan_slices
from agent.core.placement.slots import slot_of
from agent.core.placement.table import SlotTable

COUNTS = (5, 50, 200)
KEYS = 1024
ROUNDS = 5


def add(commands: Any) -> None:
    """Register ``python -m loadtest shards``, which uses real processes. ``micro`` prints this module's own results."""
    parser = commands.add_parser("shards", help="how long a key has no answer after its owner was killed, and while its shard moves")
    parser.add_argument("--rounds", type=int, default=5, help="(5)")
    parser.set_defaults(run=_processes)


def _processes(given: argparse.Namespace) -> int:
    from loadtest.coordinator import shards

    return shards.main(given.rounds)


def look_up_us(table: SlotTable, rounds: int = 100) -> float:
    """Return the time of a key-to-slice lookup, minus loop overhead."""
    keys = [b"user-%d" % number for number in range(KEYS)]
    of_slot = table.of_slot
    best = 1e9
    for _ in range(ROUNDS):
        begun = process_time()
        for _ in range(rounds):
            for key in keys:
                of_slot[slot_of(key)]
        between = process_time()
        for _ in range(rounds):
            for _key in keys:
                pass
        best = min(best, between - begun - (process_time() - between))
    return best / rounds / KEYS * 1e6


def rows() -> dict[str, list[float]]:
    """Return each measurement's values in the order of `COUNTS`."""
    found: dict[str, list[float]] = {}
    planners: dict[str, Callable[..., Any]] = {"slices": plan_slices, "affinity": plan_ring}
    for kind, planner in planners.items():
        for count in COUNTS:
            members = [Member(f"web-{number}", "abc"[number % 3], f"10.0.0.{number}:15006") for number in range(count)]
            loads = Loads({slot: 1000.0 / (1 + slot % 997) for slot in range(0, 16_384, 3)})
            slices = settle(planner((), members, loads, Rules()).slices, 1, lambda owner, one: True)
            places, packed = rows_of(slices, {member.id: member for member in members})
            shard_map = ShardMap("carts", "slices", 1, places, packed)
            found.setdefault(f"{kind}: µs a look-up", []).append(look_up_us(table_of(shard_map, "web-1")))
            for name, there, spread in (("ms, an owner died", members[1:], False), ("ms, load evened out", members, True)):
                spent = []
                for _ in range(ROUNDS):
                    begun = process_time()
                    planner(slices, there, loads, Rules(), spread=spread)
                    spent.append((process_time() - begun) * 1000)
                found.setdefault(f"{kind}: {name}", []).append(min(spent))
            found.setdefault(f"{kind}: KB a map", []).append(len(encode(shard_map)) / 1000)
    return found


def table(found: dict[str, list[float]], kind: str) -> str:
    """Render the results as text. `kind` names the build."""
    lines = [f"{'shards, ' + kind + ', owners:':<32}" + "".join(str(count).rjust(10) for count in COUNTS)]
    lines.extend(f"{name:<32}" + "".join(f"{value:.2f}".rjust(10) for value in values) for name, values in found.items())
    return "\n".join(lines)
