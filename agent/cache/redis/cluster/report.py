"""Collects all findings for a cluster or for standalone servers."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from agent.cache.redis.cluster.finding import CRITICAL, INFO, WARNING, Finding, Thresholds, ordered
from agent.cache.redis.cluster.load import Measures, SlotLoad, of_load
from agent.cache.redis.cluster.node_rules import of_node
from agent.cache.redis.cluster.sample import Sample
from agent.cache.redis.cluster.slots import SLOTS, text
from agent.cache.redis.cluster.topology import IMPORTING, MIGRATING, Member, Topology

UNSETTLED: Final = frozenset({"slots_uncovered", "slots_down", "map_disputed", "slot_open"})
FIX = "`pilotfish redis check --fix`"


def of_map(topology: Topology, samples: Mapping[str, Sample]) -> Iterator[Finding]:
    """Findings about the cluster as a whole: its slots, its epochs, its members and how they are spread.

    `samples` is keyed by node ID, and includes unreachable members.
    """
    yield from _slots(topology)
    yield from _open(topology)
    yield from _epochs(topology)
    yield from _members(topology, samples)
    yield from _replicas(topology)
    yield from _hosts(topology)
    yield from _versions(samples)


def _slots(topology: Topology) -> Iterator[Finding]:
    uncovered = [slot for slot in range(SLOTS) if not topology.owners[slot]]
    if uncovered:
        yield Finding(
            CRITICAL,
            "slots_uncovered",
            f"slots {text(uncovered)}",
            f"{len(uncovered)} slots that no node owns",
            f"all {SLOTS} owned",
            f"{FIX} assigns them to the nodes that hold their keys, or to the emptiest node",
        )
    down = {id_ for id_, member in topology.members.items() if member.failed}
    lost = [slot for slot in range(SLOTS) if topology.owners[slot] in down]
    if lost:
        owners = sorted({topology.name(topology.owners[slot]) for slot in lost})
        yield Finding(
            CRITICAL,
            "slots_down",
            f"slots {text(lost)}",
            f"{len(lost)} slots whose owner failed and was not replaced: {', '.join(owners)}",
            "every slot served by a reachable node",
            "restart the node or promote one of its replicas (CLUSTER FAILOVER TAKEOVER); no other node has its data",
        )
    if topology.disputed:
        yield Finding(
            WARNING,
            "map_disputed",
            f"slots {text(topology.disputed)}",
            f"nodes disagree on who owns {len(topology.disputed)} slots",
            "a consistent slot map",
            f"gossip normally converges within seconds; if this persists, run {FIX}",
        )


def _open(topology: Topology) -> Iterator[Finding]:
    for id_, one in topology.open():
        verb, way = ("migrating", "to") if one.state == MIGRATING else ("importing", "from")
        assert one.state in (MIGRATING, IMPORTING)
        yield Finding(
            WARNING,
            "slot_open",
            f"slot {one.slot}",
            f"{verb} on {topology.name(id_)} {way} {topology.name(one.other)}",
            "closed, unless a rebalance is running",
            f"if no rebalance is running, {FIX} finishes or rolls back the migration without losing keys",
        )


def _epochs(topology: Topology) -> Iterator[Finding]:
    by_epoch: dict[int, list[Member]] = {}
    for member in topology.primaries:
        if member.slots and not member.failed:
            by_epoch.setdefault(member.epoch, []).append(member)
    for epoch, members in sorted(by_epoch.items()):
        if len(members) > 1:
            yield Finding(
                WARNING,
                "epoch_shared",
                "cluster",
                f"configuration epoch {epoch} at {', '.join(member.address for member in members)}",
                "a unique epoch for each primary with slots",
                "connected nodes resolve this automatically; if it persists, check the cluster bus links",
            )


def _members(topology: Topology, samples: Mapping[str, Sample]) -> Iterator[Finding]:
    for id_, member in topology.members.items():
        role = "primary" if member.is_primary else "replica"
        sample = samples.get(id_)
        if member.failed:
            bad = CRITICAL if member.is_primary and member.slots else WARNING
            yield Finding(bad, "node_failed", member.address, f"the {role} is marked failed", "alive", "start it, or CLUSTER FORGET it")
        elif member.suspected:
            yield Finding(
                WARNING,
                "node_suspected",
                member.address,
                f"the {role} is suspected (fail?)",
                "alive",
                "check the node and its network links",
            )
        elif not member.placed:
            yield Finding(WARNING, "node_nowhere", member.address, "no address, or in a handshake", "known", "CLUSTER MEET, or FORGET")
        if sample is not None and sample.error and member.placed and not member.failed:
            bad = CRITICAL if member.is_primary else WARNING
            advice = "check that it is running and reachable from this machine"
            yield Finding(bad, "node_unreachable", member.address, sample.error, "a response", advice)
        if sample is not None and sample.info.get("cluster_state") == "fail":
            found = "reports that the cluster is down and rejects every request (CLUSTERDOWN)"
            advice = f"restore the unserved slots; a node importing a slot does not learn that its owner failed over: {FIX}"
            yield Finding(CRITICAL, "cluster_down", member.address, found, "ok", advice)
        strangers = [topology.name(other) for other, view in topology.views.items() if view.member(id_) is None]
        if strangers and member.placed:
            found = f"not known to {', '.join(strangers)}"
            yield Finding(WARNING, "node_unknown", member.address, found, "known to every node", "CLUSTER MEET it, or FORGET it everywhere")


def _replicas(topology: Topology) -> Iterator[Finding]:
    served = [member for member in topology.primaries if member.slots and not member.failed]
    if served and len(served) < 3:
        found, expected = f"{len(served)} primaries with slots", "at least 3, to form a failover quorum"
        yield Finding(WARNING, "primaries_few", "cluster", found, expected, "add primaries")
    for member in topology.primaries:
        healthy = [other for other in topology.replicas(member.id) if not other.failed]
        if member.slots and not member.failed and not healthy:
            advice = "add a replica (CLUSTER REPLICATE), or its slots become unavailable when it fails"
            yield Finding(WARNING, "replica_missing", member.address, "a primary without a live replica", "at least one replica", advice)
        if not member.slots and not member.failed and member.placed:
            advice = "assign it slots with `pilotfish redis rebalance`, or remove it with CLUSTER FORGET"
            yield Finding(INFO, "primary_empty", member.address, "a primary without slots", "a share of the slots", advice)


def _hosts(topology: Topology) -> Iterator[Finding]:
    hosts: dict[str, list[Member]] = {}
    alive = [member for member in topology.members.values() if not member.failed and member.host]
    for member in alive:
        hosts.setdefault(member.host, []).append(member)
    if len(hosts) == 1 and len(alive) > 1:
        host = next(iter(hosts))
        advice = "spread the nodes across hosts: one host failure would stop the cluster"
        yield Finding(WARNING, "one_host", host, f"all {len(alive)} nodes on one host", "several hosts", advice)
        return
    for member in topology.primaries:
        followers = [other for other in topology.replicas(member.id) if not other.failed]
        if member.slots and followers and all(other.host == member.host for other in followers):
            advice = "swap its replicas with those of primaries elsewhere"
            found = f"its replicas are all on its own host {member.host}"
            yield Finding(WARNING, "replicas_beside_primary", member.address, found, "a replica on another host", advice)
    served = [member for member in topology.primaries if member.slots and not member.failed]
    for host, members in sorted(hosts.items()):
        count = sum(1 for member in members if member in served)
        if len(served) > 2 and count * 2 >= len(served) and count > 1:
            advice = "move primaries to other hosts (CLUSTER FAILOVER on their replicas): losing this host would prevent failover"
            yield Finding(WARNING, "majority_on_host", host, f"{count} of {len(served)} primaries", "fewer than half of them", advice)


def _versions(samples: Mapping[str, Sample]) -> Iterator[Finding]:
    found: dict[str, list[str]] = {}
    for sample in samples.values():
        if sample.version:
            found.setdefault(sample.version, []).append(sample.address)
    if len(found) > 1:
        summary = "; ".join(f"{version}: {len(addresses)}" for version, addresses in sorted(found.items()))
        expected = "one version, except during an upgrade"
        advice = "finish the upgrade, replicas first: keys do not move from a newer to an older server"
        yield Finding(WARNING, "versions_mixed", "cluster", summary, expected, advice)


def blocking(findings: Iterable[Finding]) -> list[Finding]:
    """The findings that block a rebalance: moves would fail, or another tool may be changing the slot map."""
    return [one for one in findings if one.code in UNSETTLED or (one.code == "node_unreachable" and one.severity == CRITICAL)]


def of_cluster(
    topology: Topology,
    samples: Mapping[str, Sample],
    loads: Mapping[int, SlotLoad] | None = None,
    bounds: Thresholds | None = None,
    measures: Measures | None = None,
) -> list[Finding]:
    """All findings, most severe first. `samples` is keyed by node ID, and `loads` by slot."""
    chosen = bounds or Thresholds()
    found = list(of_map(topology, samples))
    for sample in samples.values():
        found.extend(of_node(sample, chosen))
    if loads:
        names = {member.id: member.address for member in topology.serving()}
        found.extend(of_load(topology.owners, loads, names, chosen, measures))
    return ordered(found)
