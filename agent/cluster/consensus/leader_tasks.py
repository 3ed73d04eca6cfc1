"""Periodic leader tasks: maintaining the voter set, one change at a time, advancing machine time and bounding the history."""

import time
from collections.abc import Callable
from typing import Final

from agent.cluster.consensus.config import ConsensusConfig
from agent.cluster.consensus.directory import ObservedMember
from agent.cluster.consensus.host import Host
from agent.cluster.consensus.interfaces import Job
from agent.cluster.consensus.placement import Plan, View, VoterPolicy, plan
from agent.core.machine.commands import SetLimits
from agent.core.machine.config import Limits
from agent.core.machine.envelope import TICK, encode_command
from agent.core.machine.machine import Machine
from agent.core.machine.outcome import Outcome
from agent.core.modes.epoch import BYZANTINE
from agent.runtime.log import Logger

TICK_S: Final = 0.1
"""What ends by itself ends so exactly."""
OTHERS_MS: Final = 1_000
"""A voter that does not lead waits so long for who does."""


class _Tick(Job):
    """A housekeeping command. Like any command, it advances machine time."""

    __slots__ = ("_leader_tasks",)

    def __init__(self, leader_tasks: "LeaderTasks", now: float, command: bytes = TICK) -> None:
        super().__init__(command, 0, 0, 0, False, now)
        self._leader_tasks = leader_tasks

    def finish(self, outcome: Outcome) -> None:
        self._leader_tasks.ticking = False

    def fail(self, reason: str, leader: int) -> None:
        self._leader_tasks.ticking = False


class LeaderTasks:
    """Of one host. `tell(text)`: an event for people."""

    def __init__(
        self, config: ConsensusConfig, host: Host, machine: Machine, group_id: int, log: Logger, tell: Callable[[str], None]
    ) -> None:
        self._voter_policy = VoterPolicy(config.voters, config.learners, config.timing.replace_after)
        self._settle_s = config.timing.settle
        self._history_size = config.history_size
        self._host = host
        self._machine = machine
        self._group_id = group_id
        self._log = log
        self._tell = tell
        self.ticking = False
        self.changes = 0
        self.last_change = ""
        """For people."""
        self._changed_at = 0.0
        self._view: tuple[object, ...] = ()
        self._view_since = 0.0
        self._missing: dict[int, float] = {}
        self._pending = False

    def tick(self) -> None:
        """Let what is due end. In a Byzantine epoch, where who leads may keep silent about the time, each voter sees to it."""
        host = self._host
        if not host.takes or self.ticking:
            return
        late_ms = 0 if host.leads else OTHERS_MS
        if host.leads and self._history_too_large():
            self.ticking = True
            host.submit(_Tick(self, time.monotonic(), encode_command(SetLimits({"history_bytes": self._history_size}))))
        elif host.machine_ms() >= self._machine.next_due() + late_ms:
            self.ticking = True
            host.submit(_Tick(self, time.monotonic()))

    def _history_too_large(self) -> bool:
        """The history is replicated state, so its limit changes through the log: replicas of any version trim at the same entry."""
        machine = self._machine
        return machine.kv.history.bytes > self._history_size and machine.shared.limits.history_bytes == Limits().history_bytes

    def look(self, seen: dict[str, ObservedMember]) -> None:
        """`seen`: all agents with a seat, ourselves among them."""
        host = self._host
        now = time.monotonic()
        if not host.leads or host.mode == BYZANTINE:  # whose members change with the next epoch only
            self._view, self._pending = (), False
            return
        self._note_missing(seen, now)
        stable = tuple(sorted((one.name, one.alive, one.info.member, one.info.wants) for one in seen.values())), host.term, host.members
        if stable != self._view:
            self._view, self._view_since = stable, now
        someone_leaves = any(one.info.leaving and one.alive for one in seen.values())
        pause_s = 0.0 if someone_leaves else self._settle_s
        if self._pending or now - self._view_since < pause_s or now - self._changed_at < pause_s:
            return
        found = plan(
            View(host.members, host.me, self._group_id, seen, lambda member: now - self._missing.get(member, now)), self._voter_policy
        )
        if found is not None:
            self._change(found, now)

    def _note_missing(self, seen: dict[str, ObservedMember], now: float) -> None:
        """Members that membership does not know, or whose agent takes no part: for how long."""
        missing = set()
        for peer in self._host.members.peers:
            row = seen.get(peer.name)
            if peer.id != self._host.me and (row is None or (row.alive and row.info.member != peer.id)):
                missing.add(peer.id)
        self._missing = {member: self._missing.get(member, now) for member in missing}

    def _change(self, found: Plan, now: float) -> None:
        self._pending = True
        self._changed_at = now

        def answered(reason: str, index: int) -> None:
            self._pending = False
            if reason:
                self._log.info("consensus_change_refused", why=found.why, reason=reason)
                return
            self.changes += 1
            self.last_change = found.why
            self._log.info("consensus_change", why=found.why, voters=len(found.members.voters), learners=len(found.members.learners))
            self._tell(found.why)

        self._host.change(found.members, answered)
