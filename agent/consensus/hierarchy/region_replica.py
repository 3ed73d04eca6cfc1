"""The region's replica in the global group. It uses the regional log as its disk and lasts for one regional leadership term.

It follows the host contract of `agent.consensus.hierarchy.core.representative`: ordered inputs, one local persist proposal at a time, and
`progress` after entries are applied. Inputs are batched per event loop iteration.
"""

import asyncio
import time
import traceback
from collections.abc import Callable
from functools import partial
from math import inf
from random import Random, SystemRandom
from typing import Final

from agent.consensus.hierarchy.config import HierarchyTiming
from agent.consensus.hierarchy.core.part import LOG_BYTES, GlobalPart
from agent.consensus.hierarchy.core.representative import ActingEffect, CommandApplied, Representative, ToRegion
from agent.consensus.hierarchy.stats import GlobalStats
from agent.consensus.host import Host
from agent.consensus.interfaces import CallbackJob, Job
from agent.consensus.machine.envelope import seal
from agent.consensus.machine.outcome import Outcome
from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.core import Raft
from agent.consensus.replica.io import Change, Changed, Input, Propose, Proposed, Refused, Transfer, Wake
from agent.consensus.replica.log import Members

RETRY_S: Final = 0.02
"""Delay before retrying a write that the regional group refused."""
BUSY_S: Final = 0.25
"""The same delay when the regional group is read-only or busy."""
TIMER_SLACK_S: Final = 0.0005
TICKETS_MAX: Final = 10_000
"""Pending commands. Further ones are refused (`busy`)."""
COMMAND_BYTES_MAX: Final = 256 << 10
"""Global commands are batched into regional entries. `KEEP_BYTES_MAX` plus one more batch must stay below their 1 MiB limit."""
BATCH_BYTES_MAX: Final = 256 << 10


def global_config(timing: HierarchyTiming) -> RaftConfig:
    """Derive the global Raft configuration from the agent's settings."""
    return RaftConfig(
        heartbeat_s=timing.heartbeat,
        election_s=timing.election,
        commit_notice_s=min(0.002, timing.heartbeat),
        max_batch_bytes=BATCH_BYTES_MAX,
        max_command_bytes=COMMAND_BYTES_MAX,
        max_inflight=64,
        margin_bytes=LOG_BYTES,
        # Each write is a regional commit, so it counts as slow only after an election timeout.
        disk_slow_s=timing.election,
    )


class RegionReplica:
    """Runs the global core on `part`, which belongs to the regional `host` that this agent leads.

    `send(member, message)` reaches other regions, and `on_changed` reports global leader changes.
    """

    def __init__(
        self,
        host: Host,
        part: GlobalPart,
        timing: HierarchyTiming,
        stats: GlobalStats,
        send: Callable[[int, object], None],
        on_changed: Callable[[Changed], None],
        fail: Callable[[str], None],
    ) -> None:
        now = time.monotonic()
        self.host = host
        self.part = part
        self.life = host.term
        self.member = part.me
        self.core = core = Raft(part.me, global_config(timing), Random(SystemRandom().getrandbits(64)), part.recovered(), now)
        self.acting = Representative(part, self.life, core)
        self.over = False
        self.in_flight = 0
        """Writes that may still reach the regional log, even after this replica has ended."""
        self.fast = False
        """Required by `Proposer`. Global commands never use the fast path."""
        self.role = "follower"
        self.term = 0
        self.without_since = now
        """When the global leader was lost, or infinity while there is one."""
        self._stats = stats
        self._send = send
        self._on_changed = on_changed
        self._fail = fail
        self._loop = asyncio.get_running_loop()
        self._inputs: list[Input] = []
        self._proposals: list[tuple[int, bytes]] = []
        self._jobs: dict[int, Job] = {}
        self._admin_callbacks: dict[int, Callable[[str], None]] = {}
        self._ticket = 0
        self._scheduled = False
        self._wake_at = inf
        self._wake: asyncio.TimerHandle | None = None
        self._lead_since = 0.0
        self._lead_ms = 0

    # -- requests

    @property
    def leads(self) -> bool:
        """Whether this region leads the global group."""
        return not self.over and self.acting.leads

    @property
    def takes(self) -> bool:
        """Only the leader accepts commands."""
        return self.leads

    @property
    def leader(self) -> int:
        """The leading region's member ID, or 0."""
        return self.acting.core.leader

    @property
    def members(self) -> Members:
        """The latest membership in the core's log."""
        return self.core.members

    def without_s(self) -> float:
        """Return the seconds without a known global leader."""
        return max(time.monotonic() - self.without_since, 0.0)

    def machine_ms(self) -> int:
        """Return the global machine time to stamp on a new command."""
        now = time.monotonic()
        if self._lead_ms + int((now - self._lead_since) * 1000.0) < self.part.machine.time_ms:
            # The previous leader's entries were applied after our election, so continue from their time.
            self._lead_since, self._lead_ms = now, self.part.machine.time_ms
        return self._lead_ms + int((now - self._lead_since) * 1000.0)

    def submit(self, job: Job) -> None:
        """Propose a global command. The job's `finish` or `fail` is called later, never synchronously."""
        if len(self._jobs) >= TICKETS_MAX or self.over:
            self._loop.call_soon(job.fail, "not_leader" if self.over else "busy", 0)
            return
        self._ticket += 1
        self._jobs[self._ticket] = job
        self._proposals.append((self._ticket, seal(self.machine_ms(), job.session, job.request, job.acked, job.command)))
        self._schedule()

    def submit_fast(self, job: Job) -> bool:
        return False

    def renewed(self, session: int, asked: float, revision: int) -> None:
        """Unused, since there is no fast path."""

    def change(self, members: Members, callback: Callable[[str], None]) -> None:
        """Change the member regions. `callback` receives a refusal reason, which is empty on success."""
        self._ticket += 1
        self._admin_callbacks[self._ticket] = callback
        self.feed(Change(self._ticket, members))

    def transfer(self, to: int, callback: Callable[[str], None]) -> None:
        """Transfer leadership to region `to`, or to the best candidate if 0."""
        self._ticket += 1
        self._admin_callbacks[self._ticket] = callback
        self.feed(Transfer(self._ticket, to))

    def feed(self, event: Input) -> None:
        """Queue an input for the next event-loop iteration."""
        self._inputs.append(event)
        self._schedule()

    # -- lifecycle

    def start(self) -> None:
        self.feed(Wake())

    def end(self) -> None:
        """Stop after the regional leader or term changed. In-flight commands fail with an unknown outcome."""
        self.over = True
        if self._wake is not None:
            self._wake.cancel()
        jobs, self._jobs = self._jobs, {}
        for job in jobs.values():
            job.fail("unknown", 0)
        callbacks, self._admin_callbacks = self._admin_callbacks, {}
        for callback in callbacks.values():
            callback("the region's leader has just changed; try again")

    # -- driving the core

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._guarded, self._run_iteration)

    def _guarded(self, work: Callable[[], None]) -> None:
        if self.over:
            return
        try:
            work()
        except Exception:
            self._fail(traceback.format_exc(limit=-6))

    def _run_iteration(self) -> None:
        self._scheduled = False
        now = time.monotonic()
        inputs, self._inputs = self._inputs, []
        for event in inputs:
            self._execute(self.acting.step(now, event))
        proposals, self._proposals = self._proposals, []
        for batch in batches(proposals):
            self._execute(self.acting.step(now, Propose(batch)))
        self._offer()
        self._set_timer()

    def progress(self) -> None:
        """Handle newly applied regional entries."""
        self._guarded(self._progress)

    def _progress(self) -> None:
        self._execute(self.acting.progress(time.monotonic()))
        self._offer()
        self._set_timer()

    def _on_wake(self) -> None:
        self._wake, self._wake_at = None, inf
        self.feed(Wake())

    def _set_timer(self) -> None:
        wake_at = self.acting.core.next_wake()
        if self._wake is not None and wake_at >= self._wake_at - TIMER_SLACK_S:
            return  # the existing timer fires first and will reschedule
        if self._wake is not None:
            self._wake.cancel()
            self._wake = None
        if wake_at < inf:
            self._wake_at = wake_at
            self._wake = self._loop.call_later(max(wake_at - time.monotonic(), 0.0) + TIMER_SLACK_S, self._on_wake)

    def _offer(self) -> None:
        command = self.acting.wanted()
        if command is not None:
            self._propose(command)

    def _propose(self, command: bytes) -> None:
        if not self.over:
            self._stats.kept += 1
            self.in_flight += 1
            self.host.submit(CallbackJob(command, partial(self._on_persisted, command)))

    def _on_persisted(self, command: bytes, reason: str, outcome: Outcome | None) -> None:
        """Retry a refused or uncertain write while this agent still leads. A duplicate has no effect.

        `progress` observes a successful write in the state machine.
        """
        self.in_flight -= 1
        if outcome is None and not self.over:
            self._stats.kept_again += 1
            self._loop.call_later(BUSY_S if reason in ("read_only", "busy") else RETRY_S, self._retry, command)

    def _retry(self, command: bytes) -> None:
        if self.acting.offered is command:
            self._propose(command)

    # -- effects

    def _execute(self, effects: tuple[ActingEffect, ...]) -> None:
        for effect in effects:
            if isinstance(effect, ToRegion):
                self._send(effect.region, effect.message)
            elif isinstance(effect, CommandApplied):
                self._on_answered(effect)
            elif isinstance(effect, Refused):
                self._on_refused(effect)
            elif isinstance(effect, Proposed):
                callback = self._admin_callbacks.pop(effect.ticket, None)
                if callback is not None:
                    callback("")
            else:
                self._on_changed_effect(effect)

    def _on_answered(self, effect: CommandApplied) -> None:
        job = self._jobs.pop(effect.ticket, None)
        if job is None:
            return
        if effect.outcome is None:
            self._loop.call_soon(job.fail, "unknown", self.leader)
        else:
            self._stats.commit_s.add(time.monotonic() - job.submitted_at)
            self._loop.call_soon(job.finish, effect.outcome)

    def _on_refused(self, effect: Refused) -> None:
        job = self._jobs.pop(effect.ticket, None)
        if job is not None:
            self._stats.refuse(effect.reason)
            self._loop.call_soon(job.fail, effect.reason, effect.leader)
            return
        callback = self._admin_callbacks.pop(effect.ticket, None)
        if callback is not None:
            callback(effect.reason)

    def _on_changed_effect(self, effect: Changed) -> None:
        now = time.monotonic()
        if effect.role == "leader" and self.role != "leader":
            self._lead_since, self._lead_ms = now, self.part.machine.time_ms
        if effect.role == "candidate" and self.role != "candidate":
            self._stats.elections += 1
        self.role, self.term = effect.role, effect.term
        if effect.leader:
            self.without_since = inf
        elif self.without_since == inf:
            self.without_since = now
        self._on_changed(effect)


def batches(proposals: list[tuple[int, bytes]]) -> list[tuple[tuple[int, bytes], ...]]:
    """Split proposals into batches of bounded size."""
    batches: list[tuple[tuple[int, bytes], ...]] = []
    batch: list[tuple[int, bytes]] = []
    size = 0
    for item in proposals:
        if batch and size + len(item[1]) > BATCH_BYTES_MAX:
            batches.append(tuple(batch))
            batch, size = [], 0
        batch.append(item)
        size += len(item[1])
    if batch:
        batches.append(tuple(batch))
    return batches
