"""Settings under `consensus:`. An agent without consensus loads only this module and `validate`."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.consensus.hierarchy.config import HierarchyConfig
from agent.core.units import Address, Count, Duration, Positive, Size


class ConsensusTiming(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Consensus timing. Must be identical on all members, because leases depend on it."""

    heartbeat: Duration = 0.1
    """Interval between leader heartbeats."""
    election: Duration = 0.8
    """Election timeout, randomized between one and two times this value. Must be at least 5 heartbeats and well above the round-trip
    time."""
    replace_after: Duration = 60.0
    """How long a voter must be failed before it is replaced, if a replacement is available."""
    settle: Duration = 3.0
    """How long membership must be stable before bootstrapping or changing voters. Also the minimum time between voter changes."""


class ConsensusSnapshots(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Snapshot thresholds. Reaching any one triggers a snapshot, after which the log can be compacted."""

    entries: Positive = 100_000
    """Log entries since the last snapshot."""
    size: Size = 16 * 1024 * 1024
    """Bytes of commands. A large state waits for half its own size, up to four times this. The default shrinks in a small container."""


class ConsensusConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Membership in a consensus group. Requires ``cluster`` for discovery and for its keys or certificates. Changes require a restart."""

    bind: Address = "0.0.0.0:7948"
    """TCP listen address for other agents."""
    advertise: str = ""
    """Address advertised to peers, in the format of ``cluster.advertise``. Defaults to the cluster's advertised host with this port."""
    group: Annotated[str, Meta(min_length=1, max_length=32, pattern="^[a-z0-9-]+$")] = "main"
    """Group name. Agents in one cluster with the same name form one group."""
    role: Literal["voter", "learner", "client"] = "voter"
    """The highest role this agent may take: a voter, a learner (non-voting replica), or a client that forwards requests."""
    voters: Literal[1, 3, 4, 5, 7] = 3
    """Target number of voters. The leader's setting applies. Byzantine groups need 4 or 7 to tolerate one or two faulty members."""
    learners: Count = 2
    """Number of non-voting replicas kept ready to replace a voter. The leader's setting applies."""
    priority: Annotated[int, Meta(ge=0, le=9)] = 1
    """Voters with higher priority are preferred as leader; 0 means never."""
    data: str = ""
    """Directory for the log and snapshots. It must be exclusive to this agent, on a disk that honours fsync."""
    memory: bool = False
    """Keep state in memory instead of ``data``. After a restart the agent rejoins as a new learner. Committed data survives unless a
    majority of voters restart together."""
    bootstrap: tuple[str, ...] = ()
    """Bootstrap the group with exactly these agents (by ``agent.id``) once all are present. Use the same list on each."""
    bootstrap_expect: Annotated[int, Meta(ge=0, le=7)] = 0
    """Bootstrap once this many agents with this setting are present, choosing them in name order. An agent that has ever joined a group
    never bootstraps. With 0 and no ``bootstrap``, the agent only joins."""
    mode: Literal["ordered", "fast", "byzantine", "auto"] = "ordered"
    """Consensus protocol (docs/concepts/consensus-modes.md): Raft, Raft with a fast path for distant voters, PBFT, or an automatic choice.
    The leader's setting applies (a quorum's, in a Byzantine epoch). A mode pinned with ``pilotfish consensus mode``
    takes precedence."""
    model: str = ""
    """Trained model file (docs/concepts/consensus-modes.md) that chooses the election timeout and, in ``auto`` mode, between ordered and
    fast. Its choices are replicated through the log. The leader's setting applies. Disabled if empty."""
    history_size: Size = 16 * 1024 * 1024
    """Bytes of events kept for watches to resume from. When they first exceed it, the leader lowers the group's `history_bytes` limit to
    this, unless an operator has changed that limit. The global history follows the global leader's setting, up to 8 MiB.
    The default shrinks in a small container."""
    timing: ConsensusTiming = ConsensusTiming()
    snapshots: ConsensusSnapshots = ConsensusSnapshots()
    hierarchy: HierarchyConfig | None = None
    """Run one group per region plus a global group of regions. If unset, one group spans all regions."""

    def group_in(self, region: str) -> str:
        """The name of the group that an agent in this region belongs to, and of its data folder."""
        if self.hierarchy is None or self.hierarchy.adopt_groups:
            return self.group
        return f"{self.group}-{region}"
