"""Periodic leader tasks: maintaining the voter set, one change at a time, advancing machine time and bounding the history."""

import time
from collections.abc import Callable
from typing import Final

from agent.consensus.config import ConsensusConfig
from agent.consensus.directory import ObservedMember
from agent.consensus.host import Host
from agent.consensus.interfaces import CallbackJob
from agent.consensus.machine.commands import SetLimits
from agent.consensus.machine.config import Limits
from agent.consensus.machine.envelope import TICK, encode_command
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.ticks import next_tick_ms
from agent.consensus.modes.core.epoch import BYZANTINE
from agent.consensus.placement import View, VoterPlan, VoterPolicy, plan
from agent.runtime.log import Logger

TICK_S: Final = 0.1
"""Interval between expiry checks."""
OTHERS_MS: Final = 1_000
"""How long other voters wait for the leader to advance time before doing it themselves."""


class LeaderTasks:
    """The tasks of one replica host. `emit_event(text)` publishes an operator event."""

    def __init__(
        self, config: ConsensusConfig, host: Host, machine: Machine, group_id: int, log: Logger, emit_event: Callable[[str], None]
    ) -> None:
        self._voter_policy = VoterPolicy(config.voters, config.learners, config.timing.replace_after)
        self._settle_s = config.timing.settle
        self._history_size = config.history_size
        self._host = host
        self._machine = machine
        self._group_id = group_id
        self._log = log
        self._emit_event = emit_event
        self.ticking = False
        self.changes = 0
        self.last_change = ""
        """Reason for the last membership change, shown to operators."""
        self._changed_at = 0.0
        self._view: tuple[object, ...] = ()
        self._view_since = 0.0
        self._missing: dict[int, float] = {}
        self._pending = False

    def tick(self) -> None:
        """Advance machine time when a tick is due. In a Byzantine epoch, every voter makes up for ticks that the leader withholds."""
        host = self._host
        if not host.takes or self.ticking:
            return
        due_ms = next_tick_ms(self._machine) if host.leads else self._machine.next_due() + OTHERS_MS
        if host.leads and self._history_too_large():
            self._submit(encode_command(SetLimits({"history_bytes": self._history_size})))
        elif host.machine_ms() >= due_ms:
            self._submit(TICK)

    def _submit(self, command: bytes) -> None:
        """Propose a housekeeping command. Like any command, it advances machine time."""
        self.ticking = True
        self._host.submit(CallbackJob(command, self._on_tick_done))

    def _on_tick_done(self, reason: str, outcome: Outcome | None) -> None:
        self.ticking = False

    def _history_too_large(self) -> bool:
        """The history is replicated state, so its limit changes through the log: replicas of any version trim at the same entry."""
        machine = self._machine
        return machine.kv.history.bytes > self._history_size and machine.shared.limits.history_bytes == Limits().history_bytes

    def poll(self, seen: dict[str, ObservedMember]) -> None:
        """Apply the next membership change, if any. `seen` holds all advertising agents, including this one."""
        host = self._host
        now = time.monotonic()
        if not host.leads or host.mode == BYZANTINE:  # Byzantine membership changes only between epochs
            self._view, self._pending = (), False
            return
        self._note_missing(seen, now)
        stable = (
            tuple(sorted((observed.name, observed.alive, observed.info.member, observed.info.wants) for observed in seen.values())),
            host.term,
            host.members,
        )
        if stable != self._view:
            self._view, self._view_since = stable, now
        someone_leaves = any(observed.info.leaving and observed.alive for observed in seen.values())
        pause_s = 0.0 if someone_leaves else self._settle_s
        if self._pending or now - self._view_since < pause_s or now - self._changed_at < pause_s:
            return
        change = plan(
            View(host.members, host.me, self._group_id, seen, lambda member: now - self._missing.get(member, now)), self._voter_policy
        )
        if change is not None:
            self._change(change, now)

    def _note_missing(self, seen: dict[str, ObservedMember], now: float) -> None:
        """Track since when each member has been unknown to SWIM or not participating."""
        missing = set()
        for peer in self._host.members.peers:
            row = seen.get(peer.name)
            if peer.id != self._host.me and (row is None or (row.alive and row.info.member != peer.id)):
                missing.add(peer.id)
        self._missing = {member: self._missing.get(member, now) for member in missing}

    def _change(self, change: VoterPlan, now: float) -> None:
        self._pending = True
        self._changed_at = now

        def on_result(reason: str, index: int) -> None:
            self._pending = False
            if reason:
                self._log.info("consensus_change_refused", why=change.why, reason=reason)
                return
            self.changes += 1
            self.last_change = change.why
            self._log.info("consensus_change", why=change.why, voters=len(change.members.voters), learners=len(change.members.learners))
            self._emit_event(change.why)

        self._host.change(change.members, on_result)
