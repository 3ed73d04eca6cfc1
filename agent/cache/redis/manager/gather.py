"""Samples node statistics and slot load concurrently, and records which commands are denied."""

import asyncio
import re
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

from agent.cache.redis.cluster.load import EMPTY, SlotLoad
from agent.cache.redis.cluster.sample import BigKey, Sample, SlowCommand, parse_info
from agent.cache.redis.cluster.slots import key_slot
from agent.cache.redis.manager.fleet import Fleet
from agent.cache.redis.manager.mover import memory, ping
from agent.cache.redis.manager.node import Node, NodeError, ReplyError

PINGS: Final = 5
SETTINGS: Final = ("maxclients", "save", "appendonly", "stop-writes-on-bgsave-error", "cluster-node-timeout")
SLOWEST: Final = 32
"""Entries of the slow log that are read."""
COMMAND_CHARS: Final = 60
"""Covers only the command and its first argument, since the rest is application data."""
SCAN_COUNT: Final = 256
SAMPLED_SLOTS_MAX: Final = 4096
"""Memory is sampled in this many of a node's fullest slots."""
OPS_MIN: Final = 50.0
"""Below this cluster-wide rate, operations per second are ignored as noise."""
_ELEMENTS: Final = {"string": "STRLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD", "hash": "HLEN", "stream": "XLEN"}


class SamplingOptions(Struct, frozen=True):
    """Rates are measured over `interval_s`. Each primary has `scan_keys` keys scanned for large ones, and `slot_samples` keys measured per
    slot. 0 disables either."""

    interval_s: float = 1.0
    scan_keys: int = 1000
    slot_samples: int = 3
    key_bytes: int = 1024 * 1024
    """Keys of this size or larger are reported."""
    key_elements: int = 10_000


async def sample(node: Node, id_: str, effort: SamplingOptions, scan: bool) -> Sample:
    """Sample a node. Denied commands are listed in `missing`, and an unreachable node has an `error`."""
    missing: dict[str, str] = {}
    try:
        before = parse_info(await node.text("INFO", "everything"))
        began = time.monotonic()
        pings = []
        for _ in range(PINGS):
            pings.append(await ping(node) * 1000)
            await asyncio.sleep(effort.interval_s / PINGS)
        info = parse_info(await node.text("INFO", "everything"))
        seconds = time.monotonic() - began
        if info.get("cluster_enabled") == "1":
            info |= parse_info(await node.text("CLUSTER", "INFO"))
        settings = await _settings(node, missing)
        slow = await _slow(node, missing)
        big, scanned = await _big_keys(node, effort, missing) if scan and effort.scan_keys else ((), 0)
    except (NodeError, ReplyError) as error:
        return Sample(node.address, id_, error=str(error).removeprefix(f"{node.address}: "))
    own = 1 + PINGS
    return Sample(node.address, id_, "", info, before, seconds, own, tuple(pings), settings, slow, time.time(), big, scanned, missing)


async def samples(fleet: Fleet, effort: SamplingOptions) -> dict[str, Sample]:
    """Sample every known member."""

    async def one(id_: str) -> Sample:
        if id_ in fleet.errors:
            member = fleet.topology.members[id_]
            return Sample(member.address, id_, error=fleet.errors[id_].removeprefix(f"{member.address}: "))
        return await sample(fleet.node(id_), id_, effort, fleet.topology.members[id_].is_primary)

    ids = list(fleet.topology.members)
    return dict(zip(ids, await asyncio.gather(*(one(id_) for id_ in ids)), strict=True))


async def _settings(node: Node, missing: dict[str, str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for name, answer in zip(SETTINGS, await node.ask_many([("CONFIG", "GET", name) for name in SETTINGS]), strict=True):
        if isinstance(answer, ReplyError):
            missing["CONFIG GET"] = answer.text
        elif isinstance(answer, list) and len(answer) >= 2:
            found[name] = _text(answer[1])
    return found


async def _slow(node: Node, missing: dict[str, str]) -> tuple[SlowCommand, ...]:
    try:
        answer = await node.ask("SLOWLOG", "GET", SLOWEST)
    except ReplyError as error:
        missing["SLOWLOG"] = error.text
        return ()
    return tuple(SlowCommand(float(one[1]), one[2] / 1000, " ".join(map(_text, one[3][:2]))[:COMMAND_CHARS]) for one in answer)


async def _big_keys(node: Node, effort: SamplingOptions, missing: dict[str, str]) -> tuple[tuple[BigKey, ...], int]:
    """The large keys in a SCAN sample, which is in hash order, and the sample's size."""
    seen: list[bytes] = []
    cursor: Any = 0
    try:
        while len(seen) < effort.scan_keys:
            cursor, keys = await node.ask("SCAN", cursor, "COUNT", SCAN_COUNT)
            seen.extend(keys)
            if cursor == b"0":
                break
        sizes = await memory(node, seen)
        kinds = await node.ask_many([("TYPE", key) for key in sizes])
    except ReplyError as error:
        missing["SCAN"] = error.text
        return (), 0
    named = [(key, _text(kind)) for key, kind in zip(sizes, kinds, strict=True) if not isinstance(kind, ReplyError)]
    counted = [(key, kind) for key, kind in named if kind in _ELEMENTS]
    elements = await node.ask_many([(_ELEMENTS[kind], key) for key, kind in counted])
    found = [
        BigKey(_text(key), kind, sizes[key], count, key_slot(key))
        for (key, kind), count in zip(counted, elements, strict=True)
        if isinstance(count, int) and (sizes[key] >= effort.key_bytes or (kind != "string" and count >= effort.key_elements))
    ]
    return tuple(sorted(found, key=lambda one: (-one.bytes, one.key))[:SLOWEST]), len(seen)


async def loads(
    fleet: Fleet, taken: Mapping[str, Sample], effort: SamplingOptions, hot: Mapping[int, float] | None = None
) -> dict[int, SlotLoad]:
    """The load of each slot with keys or operations, given the nodes' samples in `taken`.

    `hot` holds the agents' operations per second by slot. A node's other operations are spread over its slots by key count.
    """
    given = hot or {}

    async def ask(id_: str, node: Node) -> dict[int, SlotLoad]:
        return await _slots_of(node, fleet.topology.slots_of(id_), effort)

    serving = [member.id for member in fleet.topology.serving()]
    found: dict[int, SlotLoad] = {}
    for answer in (await fleet.each(serving, ask)).values():
        if isinstance(answer, dict):
            found.update(answer)
    for slot in given:
        found.setdefault(slot, EMPTY)
    total = sum(taken[id_].ops for id_ in serving if id_ in taken)
    ops = _operations(fleet, serving, taken, found, given) if max(total, sum(given.values())) >= OPS_MIN else {}
    return {slot: SlotLoad(load.keys, load.bytes, ops.get(slot, 0.0)) for slot, load in sorted(found.items())}


async def _slots_of(node: Node, slots: Sequence[int], effort: SamplingOptions) -> dict[int, SlotLoad]:
    counts = await node.ask_many([("CLUSTER", "COUNTKEYSINSLOT", slot) for slot in slots])
    keys = {slot: count for slot, count in zip(slots, counts, strict=True) if isinstance(count, int) and count > 0}
    sizes = await _bytes_of(node, keys, effort.slot_samples) if effort.slot_samples else {}
    return {slot: SlotLoad(count, sizes.get(slot, 0)) for slot, count in keys.items()}


async def _bytes_of(node: Node, keys: Mapping[int, int], samples_each: int) -> dict[int, int]:
    """Estimate slot sizes. Unsampled keys count as their slot's lower median, so a large key counts once. Unsampled slots use the mean."""
    fullest = sorted(keys, key=lambda slot: (-keys[slot], slot))[:SAMPLED_SLOTS_MAX]
    named = await node.ask_many([("CLUSTER", "GETKEYSINSLOT", slot, samples_each) for slot in fullest])
    chosen = {slot: names for slot, names in zip(fullest, named, strict=True) if isinstance(names, list) and names}
    sizes = await memory(node, [key for names in chosen.values() for key in names])
    found: dict[int, int] = {}
    for slot, names in chosen.items():
        measured = sorted(sizes[key] for key in names if key in sizes)
        if measured:
            found[slot] = sum(measured) + max(0, keys[slot] - len(measured)) * measured[(len(measured) - 1) // 2]
    measured_keys = sum(keys[slot] for slot in found)
    mean = sum(found.values()) / measured_keys if measured_keys else 0.0
    return {slot: found.get(slot, int(mean * count)) for slot, count in keys.items()}


def _operations(
    fleet: Fleet, serving: Sequence[str], taken: Mapping[str, Sample], found: Mapping[int, SlotLoad], given: Mapping[int, float]
) -> dict[int, float]:
    ops = dict(given)
    for id_ in serving:
        own = [slot for slot in found if fleet.topology.owners[slot] == id_]
        rest = (taken[id_].ops if id_ in taken else 0.0) - sum(given.get(slot, 0.0) for slot in own)
        keys = sum(found[slot].keys for slot in own)
        for slot in own if rest > 0 and keys else ():
            ops[slot] = ops.get(slot, 0.0) + rest * found[slot].keys / keys
    return ops


def _text(value: object) -> str:
    text = value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else str(value)
    return re.sub(r"[^\x20-\x7e\u00a0-\uffff]", ".", text)
