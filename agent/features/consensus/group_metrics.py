"""Collects metrics of the local consensus group."""

from typing import TYPE_CHECKING, Final

from agent.core.histogram import Histogram
from agent.framework.metrics import Families
from agent.runtime.wal.interfaces import SYNC_BUCKETS_S

if TYPE_CHECKING:
    from agent.cluster.consensus.lifecycle import Membership
    from agent.cluster.consensus.service import Consensus
    from agent.runtime.peers.transport import PeerTransport

PREFIX: Final = "pilotfish_consensus_"
MODES: Final = ("ordered", "fast", "byzantine")
ROLES: Final = ("absent", "learner", "voter", "leader", "client")


def consensus_metrics(families: Families, consensus: "Consensus") -> None:
    status = consensus.status()
    group = (status["group"],)
    member = consensus.lifecycle.member
    for role in ROLES:
        families.add(PREFIX + "role", (*group, role), float(status["role"] == role))
    voters = sum(row["role"] in ("leader", "voter") for row in status["members"])
    learners = sum(row["role"] == "learner" for row in status["members"])
    for name, value in (
        ("disabled", float(bool(consensus.off))),
        ("has_leader", float(status["ready"])),
        ("groups", status["groups_seen"]),
        ("term", status["term"]),
        ("commit_index", status["commit"]),
        ("applied_index", status["applied"]),
        ("log_bytes", status["log_bytes"]),
        ("snapshot_bytes", status["snapshot_bytes"]),
        ("snapshot_index", status["snapshot_index"]),
        ("writable", float(status["writable"])),
        ("commands_in_flight", status["under_way"]),
        ("voters", voters),
        ("learners", learners),
    ):
        families.add(PREFIX + name, group, value)
    for mode in MODES:
        families.add(PREFIX + "mode", (*group, mode), float(status["mode"] == mode))
    _modes(families, group, consensus)
    _service(families, group, consensus)
    _peers(families, group, consensus.transport)
    if member is not None:
        _host(families, group, member)


def _modes(families: Families, group: tuple[str], consensus: "Consensus") -> None:
    modes = consensus.modes
    state = modes.state
    families.add(PREFIX + "epoch", group, state.number if state is not None else 0)
    families.add(PREFIX + "mode_pinned", group, float(state is not None and state.pinned))
    families.add(PREFIX + "mode_switches", group, modes.switches)
    tuned_s = state.tuning.election_ms / 1000.0 if state is not None else 0.0
    families.add(PREFIX + "election_seconds", group, tuned_s or consensus.config.timing.election)
    advice = modes.selector.adviser.advice if modes.selector.adviser is not None else None
    families.add(PREFIX + "model_gain", group, advice.gain if advice is not None else 0.0)
    for kind, count in sorted(modes.suspicions().items()):
        families.add(PREFIX + "suspicions", (*group, kind), count)
    families.add(PREFIX + "malformed_messages", group, consensus.messenger.wrong)


def _service(families: Families, group: tuple[str], consensus: "Consensus") -> None:
    forwarder, reader = consensus.forwarder, consensus.reader
    for way, count in (
        ("local", forwarder.local),
        ("forwarded", forwarder.forwarded),
        ("fast", forwarder.fast),
        ("served", forwarder.served),
    ):
        families.add(PREFIX + "proposals", (*group, way), count)
    families.add(PREFIX + "proposal_retries", group, forwarder.again)
    for reason, count in sorted(forwarder.failed_count.items()):
        families.add(PREFIX + "proposals_failed", (*group, reason), count)
    for kind, count in sorted(reader.counts.items()):
        families.add(PREFIX + "reads", (*group, kind), count)
    for reason, count in sorted(reader.failed.items()):
        families.add(PREFIX + "reads_failed", (*group, reason), count)
    if consensus.leader_tasks is not None:
        families.add(PREFIX + "member_changes", group, consensus.leader_tasks.changes)


def _host(families: Families, group: tuple[str], member: "Membership") -> None:
    stats, store = member.host.stats, member.store.stats
    add_histogram(families, PREFIX + "commit_seconds", group, stats.commit_s)
    add_histogram(families, PREFIX + "fast_seconds", group, stats.fast_s)
    add_histogram(families, PREFIX + "batch_commands", group, stats.batch)
    so_far = 0
    buckets: list[tuple[str, float]] = []
    for bound, count in zip((*map(str, SYNC_BUCKETS_S), "+Inf"), store.sync_counts, strict=True):
        so_far += count
        buckets.append((bound, so_far))
    families.add_histogram(PREFIX + "fsync_seconds", group, buckets, store.synced_s)
    for reason, count in sorted(stats.refused.items()):
        families.add(PREFIX + "refused", (*group, reason), count)
    for name, value in (
        ("elections", stats.elections),
        ("applied", stats.applied),
        ("faults", stats.faults),
        ("snapshots", stats.snapshots),
        ("snapshots_installed", stats.snapshots_installed),
        ("log_written_bytes", store.written_bytes),
        ("disk_full", store.full),
    ):
        families.add(PREFIX + name, group, value)


def _peers(families: Families, group: tuple[str], transport: "PeerTransport") -> None:
    counters = transport.counters
    peers = transport.peers()
    families.add(PREFIX + "peers_connected", group, sum(peer["connected"] for peer in peers.values()))
    families.add(PREFIX + "peers_waiting_bytes", group, sum(peer["waiting_bytes"] for peer in peers.values()))
    for direction, count in (("in", counters.bytes_in), ("out", counters.bytes_out)):
        families.add(PREFIX + "peer_bytes", (*group, direction), count)
    for direction, count in (("in", counters.frames_in), ("out", counters.frames_out)):
        families.add(PREFIX + "peer_messages", (*group, direction), count)
    for reason, count in sorted(counters.dropped.items()):
        families.add(PREFIX + "peers_refused", (*group, reason), count)
    families.add(PREFIX + "peer_messages_lost", (*group, "queue"), counters.queue_drops)
    families.add(PREFIX + "peer_messages_lost", (*group, "unreachable"), counters.unsent)
    families.add(PREFIX + "peer_dial_failures", group, counters.dial_failures)


def add_histogram(families: Families, name: str, labels: tuple[str, ...], found: Histogram) -> None:
    families.add_histogram(name, labels, found.cumulative(), found.total)
