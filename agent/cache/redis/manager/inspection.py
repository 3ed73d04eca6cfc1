"""Inspects a cluster, a Sentinel deployment or standalone servers."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec import Struct

from agent.cache.redis.cluster import report, rows
from agent.cache.redis.cluster.finding import CRITICAL, WARNING, Finding, Thresholds, ordered
from agent.cache.redis.cluster.load import Measures, SlotLoad
from agent.cache.redis.cluster.node_rules import of_node
from agent.cache.redis.cluster.plan import Rules, SlotMovePlan, Target, plan
from agent.cache.redis.cluster.rows import Row
from agent.cache.redis.cluster.sample import BigKey, Sample, parse_info
from agent.cache.redis.cluster.sentinel_rules import SentinelView, of_sentinels
from agent.cache.redis.cluster.topology import Topology
from agent.cache.redis.manager import gather
from agent.cache.redis.manager.fleet import Fleet, Unreachable
from agent.cache.redis.manager.gather import SamplingOptions
from agent.cache.redis.manager.node import ConnectionOptions, Node, NodeError, ReplyError

CLUSTER, SENTINEL, STANDALONE = "cluster", "sentinel", "standalone"


class Inspection(Struct, frozen=True):
    """`samples` is keyed by node ID in a cluster, and otherwise by address. `loads` is keyed by slot. `name` is the
    Sentinel master name."""

    mode: str
    rows: list[Row]
    findings: list[Finding]
    samples: Mapping[str, Sample]
    topology: Topology | None = None
    loads: Mapping[int, SlotLoad] = {}
    sentinels: Sequence[SentinelView] = ()
    name: str = ""

    @property
    def big(self) -> list[BigKey]:
        """The large keys that were found, largest first."""
        return sorted((key for sample in self.samples.values() for key in sample.big), key=lambda key: (-key.bytes, key.key))


async def mode_of(seeds: Sequence[str], access: ConnectionOptions) -> str:
    """The mode of the first seed that responds. Raises Unreachable."""
    errors: list[str] = []
    for seed in seeds:
        node = Node(seed, access)
        try:
            info = parse_info(await node.text("INFO", "server"))
            found = info.get("redis_mode") or info.get("server_mode")  # Valkey's name for it
            return found if found in (CLUSTER, SENTINEL) else STANDALONE
        except (NodeError, ReplyError) as error:
            errors.append(str(error))
        finally:
            await node.close()
    raise Unreachable("; ".join(errors) or "no nodes were specified")


async def inspect_cluster(
    fleet: Fleet, effort: SamplingOptions, bounds: Thresholds, hot: Mapping[int, float] | None = None, measures: Measures | None = None
) -> Inspection:
    """Inspect a cluster and measure its slots' load. Raises Unreachable."""
    topology = await fleet.refresh()
    samples = await gather.samples(fleet, effort)
    loads = await gather.loads(fleet, samples, effort, hot)
    findings = report.of_cluster(topology, samples, loads, bounds, measures)
    return Inspection(CLUSTER, rows.of_cluster(topology, samples), findings, samples, topology, loads)


def plan_rebalance(seen: Inspection, rules: Rules, capacity: Mapping[str, float]) -> SlotMovePlan:
    """Plan moves, leaving open and disputed slots in place. Raises ValueError if no node can take slots.

    `capacity` maps node IDs to weights. The default is 1, and 0 drains a node.
    """
    assert seen.topology is not None
    targets = [
        Target(member.id, member.address, capacity.get(member.id, 1.0), seen.samples[member.id].room) for member in seen.topology.serving()
    ]
    pinned = {one.slot for _, one in seen.topology.open()} | seen.topology.disputed
    return plan(seen.topology.owners, seen.loads, targets, rules, frozenset(pinned))


async def inspect_servers(addresses: Sequence[str], access: ConnectionOptions, effort: SamplingOptions, bounds: Thresholds) -> Inspection:
    """Inspect standalone servers and their replicas. Raises Unreachable if none responds."""
    samples = await _servers(addresses, access, effort)
    named = [f"{ip}:{port}" for sample in samples.values() for ip, port in _replicas(sample)]
    samples |= await _servers([address for address in dict.fromkeys(named) if address not in samples], access, effort)
    if all(sample.error for sample in samples.values()):
        raise Unreachable("; ".join(f"{sample.address}: {sample.error}" for sample in samples.values()))
    return Inspection(STANDALONE, rows.of_servers(samples), ordered(_of_servers(samples, addresses, bounds)), samples)


async def inspect_sentinels(
    seeds: Sequence[str],
    access: ConnectionOptions,
    sentinel_access: ConnectionOptions,
    name: str,
    effort: SamplingOptions,
    bounds: Thresholds,
) -> Inspection:
    """Inspect Sentinels and the servers they monitor. `name` may be empty if they monitor only one primary. Raises Unreachable."""
    views = list(await asyncio.gather(*(_sentinel(seed, sentinel_access, name) for seed in seeds)))
    reachable = [view for _, view, _ in views if not view.error]
    if not reachable:
        raise Unreachable("; ".join(f"{view.address}: {view.error}" for _, view, _ in views))
    known = {address for _, _, others in views for address in others} - set(seeds)
    found = name or next(reported for reported, view, _ in views if not view.error)
    views += await asyncio.gather(*(_sentinel(address, sentinel_access, found) for address in sorted(known)))
    reported = [view for _, view, _ in views]
    addresses = dict.fromkeys([reachable[0].primary, *sorted(address for view in reachable for address in view.replicas)])
    samples = await _servers(list(addresses), access, effort)
    findings = ordered([*_of_servers(samples, [reachable[0].primary], bounds), *of_sentinels(found, reported)])
    return Inspection(SENTINEL, rows.of_servers(samples), findings, samples, sentinels=reported, name=found)


async def _servers(addresses: Sequence[str], access: ConnectionOptions, effort: SamplingOptions) -> dict[str, Sample]:
    async def one(address: str) -> Sample:
        node = Node(address, access)
        try:
            return await gather.sample(node, address, effort, scan=True)
        finally:
            await node.close()

    return dict(zip(addresses, await asyncio.gather(*(one(address) for address in addresses)), strict=True))


def _replicas(sample: Sample) -> list[tuple[str, str]]:
    lines = [value for name, value in sample.info.items() if name.startswith("slave") and name[5:].isdigit()]
    reported = [dict(part.partition("=")[::2] for part in line.split(",")) for line in lines]
    return [(one["ip"], one["port"]) for one in reported if one.get("ip") and one.get("port")]


def _of_servers(samples: Mapping[str, Sample], named: Sequence[str], bounds: Thresholds) -> list[Finding]:
    found = [finding for sample in samples.values() for finding in of_node(sample, bounds)]
    for sample in samples.values():
        if sample.error:
            advice = "check that it is running and reachable from this machine"
            severity = CRITICAL if sample.address in named else WARNING
            found.append(Finding(severity, "node_unreachable", sample.address, sample.error, "a response", advice))
    return found


async def _sentinel(address: str, access: ConnectionOptions, name: str) -> tuple[str, SentinelView, list[str]]:
    """The master name, this Sentinel's view of it, and the other Sentinels' addresses."""
    node = Node(address, access)
    try:
        if not name:
            watched = [_pairs(one).get("name", "") for one in await node.ask("SENTINEL", "MASTERS")]
            if len(watched) != 1:
                return "", SentinelView(address, f"monitors {', '.join(watched) or 'nothing'}: select a primary with --master"), []
            name = watched[0]
        primary = _pairs(await node.ask("SENTINEL", "MASTER", name))
        replicas = [_pairs(one) for one in await node.ask("SENTINEL", "REPLICAS", name)]
        others = [_pairs(one) for one in await node.ask("SENTINEL", "SENTINELS", name)]
        try:
            await node.ask("SENTINEL", "CKQUORUM", name)
            quorum = ""
        except ReplyError as error:
            quorum = error.text
    except (NodeError, ReplyError) as error:
        return name, SentinelView(address, str(error).removeprefix(f"{address}: ")), []
    finally:
        await node.close()
    view = SentinelView(
        address,
        "",
        _address(primary),
        primary.get("flags", ""),
        len(others),
        quorum,
        {_address(one): one.get("flags", "") for one in replicas},
    )
    return name, view, [_address(one) for one in others]


def _pairs(answer: Any) -> dict[str, str]:
    words = [word.decode("utf-8", "replace") if isinstance(word, bytes) else str(word) for word in answer]
    return dict(zip(words[::2], words[1::2], strict=False))


def _address(reported: Mapping[str, str]) -> str:
    host = reported.get("ip", "")
    return f"[{host}]:{reported.get('port')}" if ":" in host else f"{host}:{reported.get('port')}"
