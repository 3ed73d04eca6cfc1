"""Metrics of the local consensus group."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from agent.consensus.wal.interfaces import SYNC_BUCKETS_S
from agent.framework.metrics import Buckets, Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.cluster.gossip.facts import GroupHealth
    from agent.consensus.lifecycle import Membership
    from agent.consensus.service import Consensus
    from agent.runtime.peers.transport import PeerTransport

MODES: Final = ("ordered", "fast", "byzantine")
ROLES: Final = ("absent", "learner", "voter", "leader", "client")


def has_leader(status: Mapping[str, Any]) -> bool:
    return bool(status["ready"] and (status["state"] != "member" or status["leader"] != 0))


def _election_timeout_s(consensus: Consensus) -> float:
    state = consensus.modes.state
    tuned_s = state.tuning.election_ms / 1000.0 if state is not None else 0.0
    return tuned_s or consensus.config.timing.election


def _model_gain(consensus: Consensus) -> float:
    adviser = consensus.modes.selector.adviser
    if adviser is None or adviser.advice is None:
        return 0.0
    return adviser.advice.gain


def _proposals(consensus: Consensus) -> dict[str, int]:
    forwarder = consensus.forwarder
    return {"local": forwarder.local, "forwarded": forwarder.forwarded, "fast": forwarder.fast, "served": forwarder.served}


METRICS: Final[MetricDefinitions] = {}
_STATUS: MetricSource[Mapping[str, Any]] = MetricSource(METRICS, "group")
_SERVICE: MetricSource[Consensus] = MetricSource(METRICS, "group")
_MEMBER: MetricSource[Membership] = MetricSource(METRICS, "group")
_LEADER: MetricSource[GroupHealth] = MetricSource(METRICS, "group")
_PEERS: MetricSource[PeerTransport] = MetricSource(METRICS, "group")

_STATUS.gauge(
    "pilotfish_consensus_role",
    "1 for the current role: absent, learner, voter, leader, client",
    lambda status: {role: status["role"] == role for role in ROLES},
    by="role",
)
_STATUS.gauge(
    "pilotfish_consensus_mode",
    "1 for the current mode: ordered, fast or byzantine",
    lambda status: {mode: status["mode"] == mode for mode in MODES},
    by="mode",
)
_SERVICE.gauge(
    "pilotfish_consensus_epoch",
    "Current epoch, incremented at each mode change",
    lambda consensus: consensus.modes.state.number if consensus.modes.state is not None else 0,
)
_SERVICE.gauge(
    "pilotfish_consensus_mode_pinned",
    "1 if an operator has pinned the mode",
    lambda consensus: float(consensus.modes.state is not None and consensus.modes.state.pinned),
)
_SERVICE.gauge(
    "pilotfish_consensus_election_seconds", "Effective election timeout, from the configuration or the replicated log", _election_timeout_s
)
_SERVICE.gauge(
    "pilotfish_consensus_model_gain",
    "On the leader: fraction of command latency that the learned model expects its choice to save",
    _model_gain,
)
_SERVICE.counter("pilotfish_consensus_mode_switches", "Mode switches since this agent started", lambda consensus: consensus.modes.switches)
_SERVICE.gauge(
    "pilotfish_consensus_suspicions",
    "Evidence of member misbehaviour in this Byzantine epoch, by kind",
    lambda consensus: sorted(consensus.modes.suspicions().items()),
    by="kind",
)
_SERVICE.counter(
    "pilotfish_consensus_malformed_messages", "Malformed protocol messages from members", lambda consensus: consensus.messenger.wrong
)
_SERVICE.gauge(
    "pilotfish_consensus_disabled",
    "1 if this replica is disabled because its log or state is unusable",
    lambda consensus: float(bool(consensus.off)),
)
_STATUS.gauge(
    "pilotfish_consensus_has_leader",
    "1 if this agent knows the leader; a replica must also hear from it",
    lambda status: float(has_leader(status)),
)
_STATUS.gauge(
    "pilotfish_consensus_groups", "Groups with this name; more than 1 is a split that needs repair", lambda status: status["groups_seen"]
)
_STATUS.gauge(
    "pilotfish_consensus_voters", "Voting members", lambda status: sum(row["role"] in ("leader", "voter") for row in status["members"])
)
_LEADER.gauge("pilotfish_consensus_voters_to_lose", "On the leader: how many more voters may fail", lambda health: health.can_lose)
_LEADER.gauge(
    "pilotfish_consensus_member_impaired",
    "On the leader: 1 for a member that has been down, read_only or behind for longer than a restart takes",
    lambda health: {(member.name, member.problem): 1 for member in health.impaired if member.is_lasting},
    by=("member", "problem"),
)
_LEADER.gauge(
    "pilotfish_consensus_store_nearly_full",
    "On the leader: 1 for a limit of the store that is over 90% used",
    lambda health: dict.fromkeys(health.nearly_full, 1),
    by="limit",
)
_STATUS.gauge(
    "pilotfish_consensus_learners", "Non-voting replicas", lambda status: sum(row["role"] == "learner" for row in status["members"])
)
_STATUS.gauge("pilotfish_consensus_term", "Current election term", lambda status: status["term"])
_STATUS.gauge("pilotfish_consensus_commit_index", "Highest log index known to be committed", lambda status: status["commit"])
_STATUS.gauge("pilotfish_consensus_applied_index", "Highest log index applied to the state machine", lambda status: status["applied"])
_SERVICE.gauge(
    "pilotfish_consensus_writable",
    "0 while the disk rejects writes",
    lambda consensus: float(consensus.lifecycle.member is None or consensus.lifecycle.member.writable),
)
_STATUS.gauge("pilotfish_consensus_commands_in_flight", "In-flight commands from local applications", lambda status: status["in_flight"])
_STATUS.gauge("pilotfish_consensus_log_bytes", "Size of the log on disk", lambda status: status["log_bytes"])
_STATUS.gauge("pilotfish_consensus_snapshot_bytes", "Size of the latest snapshot", lambda status: status["snapshot_bytes"])
_STATUS.gauge("pilotfish_consensus_snapshot_index", "Index of the newest snapshot", lambda status: status["snapshot_index"])
_MEMBER.histogram(
    "pilotfish_consensus_commit_seconds",
    "Time from proposal to result, for commands handled as leader",
    lambda member: member.host.stats.commit_s,
)
_MEMBER.histogram(
    "pilotfish_consensus_fast_seconds",
    "Time until a fast-path quorum accepted a command, before commit",
    lambda member: member.host.stats.fast_s,
)
_MEMBER.histogram("pilotfish_consensus_batch_commands", "Commands per proposal batch", lambda member: member.host.stats.batch)
_MEMBER.histogram(
    "pilotfish_consensus_fsync_seconds",
    "Time to make a log write durable",
    lambda member: Buckets(SYNC_BUCKETS_S, member.store.stats.sync_counts, member.store.stats.synced_s),
)
_MEMBER.counter("pilotfish_consensus_elections", "Elections started by this agent", lambda member: member.host.stats.elections)
_MEMBER.counter("pilotfish_consensus_applied", "Entries applied", lambda member: member.host.stats.applied)
_MEMBER.counter("pilotfish_consensus_faults", "Exceptions in result callbacks; each is a bug", lambda member: member.host.stats.faults)
_SERVICE.counter(
    "pilotfish_consensus_proposals",
    "Commands: local (as leader), forwarded (to the leader), fast (to all voters), served (for another agent)",
    _proposals,
    by="way",
)
_SERVICE.counter(
    "pilotfish_consensus_proposal_retries", "Commands retried after leader loss or rejection", lambda consensus: consensus.forwarder.again
)
_SERVICE.counter(
    "pilotfish_consensus_proposals_failed",
    "Commands from local applications that ended without a result",
    lambda consensus: sorted(consensus.forwarder.failed_count.items()),
    by="reason",
)
_MEMBER.counter(
    "pilotfish_consensus_refused",
    "Commands rejected by the local replica",
    lambda member: sorted(member.host.stats.refused.items()),
    by="reason",
)
_SERVICE.counter(
    "pilotfish_consensus_reads",
    "State reads; a batch of concurrent reads counts once",
    lambda consensus: sorted(consensus.reader.counts.items()),
    by="consistency",
)
_SERVICE.counter(
    "pilotfish_consensus_reads_failed", "Failed state reads", lambda consensus: sorted(consensus.reader.failed.items()), by="reason"
)
_SERVICE.counter(
    "pilotfish_consensus_member_changes",
    "Membership changes started as leader",
    lambda consensus: consensus.leader_tasks.changes if consensus.leader_tasks is not None else None,
)
_MEMBER.counter("pilotfish_consensus_snapshots", "Snapshots taken", lambda member: member.host.stats.snapshots)
_MEMBER.counter(
    "pilotfish_consensus_snapshots_installed",
    "Snapshots installed from other replicas",
    lambda member: member.host.stats.snapshots_installed,
)
_MEMBER.counter("pilotfish_consensus_log_written_bytes", "Bytes written to the log", lambda member: member.store.stats.written_bytes)
_MEMBER.counter("pilotfish_consensus_disk_full", "Times that the disk became full", lambda member: member.store.stats.full)
_PEERS.gauge(
    "pilotfish_consensus_peers_connected",
    "Connected peers in the group",
    lambda transport: sum(peer["connected"] for peer in transport.peers().values()),
)
_PEERS.gauge(
    "pilotfish_consensus_peers_waiting_bytes",
    "Bytes queued for peers",
    lambda transport: sum(peer["waiting_bytes"] for peer in transport.peers().values()),
)
_PEERS.counter(
    "pilotfish_consensus_peer_bytes",
    "Bytes between agents of the group",
    lambda transport: {"in": transport.counters.bytes_in, "out": transport.counters.bytes_out},
    by="direction",
)
_PEERS.counter(
    "pilotfish_consensus_peer_messages",
    "Messages between agents of the group",
    lambda transport: {"in": transport.counters.frames_in, "out": transport.counters.frames_out},
    by="direction",
)
_PEERS.counter(
    "pilotfish_consensus_peer_messages_lost",
    "Messages dropped because the peer was disconnected or its queue was full",
    lambda transport: {"queue": transport.counters.queue_drops, "unreachable": transport.counters.unsent},
    by="why",
)
_PEERS.counter(
    "pilotfish_consensus_peer_dial_failures", "Failed connection attempts to peers", lambda transport: transport.counters.dial_failures
)
_PEERS.counter(
    "pilotfish_consensus_peers_refused",
    "Peer connections closed for protocol or authentication errors",
    lambda transport: sorted(transport.counters.dropped.items()),
    by="reason",
)


def consensus_metrics(families: Families, consensus: Consensus) -> None:
    status = consensus.status()
    group = status["group"]
    _STATUS.collect(families, status, group)
    _SERVICE.collect(families, consensus, group)
    _PEERS.collect(families, consensus.transport, group)
    if consensus.lifecycle.member is not None:
        _MEMBER.collect(families, consensus.lifecycle.member, group)
    if consensus.own_assessment is not None:
        _LEADER.collect(families, consensus.own_assessment, group)
