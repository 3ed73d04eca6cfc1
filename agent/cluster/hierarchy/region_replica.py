"""The region's replica in the global group. It uses the regional log as its disk and lasts for one regional leadership term.

It follows the host contract of `agent.core.hierarchy.representative`: ordered inputs, one local persist proposal at a time, and `progress`
after entries are applied. Inputs are batched per event loop iteration.
"""

import asyncio
import time
import traceback
from collections.abc import Callable
from math import inf
from random import Random, SystemRandom
from typing import Final

from agent.cluster.consensus.host import Host
from agent.cluster.consensus.interfaces import Job
from agent.cluster.hierarchy.config import HierarchyTiming
from agent.cluster.hierarchy.stats import GlobalStats
from agent.core.hierarchy.part import LOG_BYTES, GlobalPart
from agent.core.hierarchy.representative import ActingEffect, CommandApplied, Representative, ToRegion
from agent.core.machine.envelope import seal
from agent.core.machine.outcome import Outcome
from agent.core.raft.config import RaftConfig
from agent.core.raft.core import Raft
from agent.core.replica.io import Change, Changed, Input, Propose, Proposed, Refused, Transfer, Wake
from agent.core.replica.log import Members

RETRY_S: Final = 0.02
"""Until what the region's own group refused is offered again."""
BUSY_S: Final = 0.25
"""The same while its disks take nothing, or it has too much to do."""
TIMER_SLACK_S: Final = 0.0005
TICKETS_MAX: Final = 10_000
"""Commands that wait at once; more are refused (`busy`)."""
COMMAND_BYTES_MAX: Final = 256 << 10
"""What a global command brings must fit an entry of the region's log beside others: `KEEP_BYTES_MAX` and one batch more is below its bound
of 1 MiB."""
BATCH_BYTES_MAX: Final = 256 << 10


def global_config(timing: HierarchyTiming) -> RaftConfig:
    """The global core's, from the file's."""
    return RaftConfig(
        heartbeat_s=timing.heartbeat,
        election_s=timing.election,
        commit_notice_s=min(0.002, timing.heartbeat),
        max_batch_bytes=BATCH_BYTES_MAX,
        max_command_bytes=COMMAND_BYTES_MAX,
        max_inflight=64,
        margin_bytes=LOG_BYTES,
        # What is written is decided by a group: slow is what lasts as long as an election.
        disk_slow_s=timing.election,
    )


class _PendingPersist(Job):
    """What the core wants kept, on its way into the region's log."""

    __slots__ = ("_replica",)

    def __init__(self, replica: "RegionReplica", command: bytes, now: float) -> None:
        super().__init__(command, 0, 0, 0, False, now)
        self._replica = replica

    def finish(self, outcome: Outcome) -> None:
        """`progress` sees it in the state machine."""
        self._replica.under_way -= 1

    def fail(self, reason: str, leader: int) -> None:
        self._replica.under_way -= 1
        self._replica.refused(self.command, reason)


class RegionReplica:
    """`send(region's member, message)` takes messages for other regions, `on_changed` hears of the global group's leader. `host`: of the
    region's own group, which this agent leads; `part`: of its state machine."""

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
        self.under_way = 0
        """What is to be kept and may yet come into the region's log, also when this is over."""
        self.fast = False
        """`Taker`: no global command takes a fast path."""
        self.role = "follower"
        self.term = 0
        self.without_since = now
        """Since when no region is known to lead; infinite while one does."""
        self._stats = stats
        self._send = send
        self._on_changed = on_changed
        self._fail = fail
        self._loop = asyncio.get_running_loop()
        self._inputs: list[Input] = []
        self._proposals: list[tuple[int, bytes]] = []
        self._jobs: dict[int, Job] = {}
        self._wishes: dict[int, Callable[[str], None]] = {}
        self._ticket = 0
        self._scheduled = False
        self._wake_at = inf
        self._wake: asyncio.TimerHandle | None = None
        self._lead_since = 0.0
        self._lead_ms = 0

    # -- what is asked

    @property
    def leads(self) -> bool:
        """Does this region lead the global group?"""
        return not self.over and self.acting.leads

    @property
    def takes(self) -> bool:
        """Commands are given to who leads."""
        return self.leads

    @property
    def leader(self) -> int:
        """The leading region's member id; 0 for nobody."""
        return self.acting.core.leader

    @property
    def members(self) -> Members:
        """The regions, as the core's log has them."""
        return self.core.members

    def without_s(self) -> float:
        """For how long no leading region has been known."""
        return max(time.monotonic() - self.without_since, 0.0)

    def machine_ms(self) -> int:
        """Global machine time, as a leader says it."""
        now = time.monotonic()
        if self._lead_ms + int((now - self._lead_since) * 1000.0) < self.part.machine.time_ms:
            # What the last leader decided was applied after we began to lead: on from there.
            self._lead_since, self._lead_ms = now, self.part.machine.time_ms
        return self._lead_ms + int((now - self._lead_since) * 1000.0)

    def submit(self, job: Job) -> None:
        """Propose a global command. It ends in the job's `finish` or `fail`, never within this call."""
        if len(self._jobs) >= TICKETS_MAX or self.over:
            self._loop.call_soon(job.fail, "not_leader" if self.over else "busy", 0)
            return
        self._ticket += 1
        self._jobs[self._ticket] = job
        self._proposals.append((self._ticket, seal(self.machine_ms(), job.session, job.request, job.acked, job.command)))
        self._stats.proposed += 1
        self._schedule()

    def submit_fast(self, job: Job) -> bool:
        return False

    def renewed(self, session: int, asked: float, revision: int) -> None:
        """Of no use here."""

    def change(self, members: Members, answer: Callable[[str], None]) -> None:
        """Change which regions belong to the group; `answer` hears "" or why not."""
        self._ticket += 1
        self._wishes[self._ticket] = answer
        self.feed(Change(self._ticket, members))

    def transfer(self, to: int, answer: Callable[[str], None]) -> None:
        """Let that region lead, or (0) whichever is best."""
        self._ticket += 1
        self._wishes[self._ticket] = answer
        self.feed(Transfer(self._ticket, to))

    def feed(self, event: Input) -> None:
        """An input for the next turn."""
        self._inputs.append(event)
        self._schedule()

    # -- life

    def start(self) -> None:
        self.feed(Wake())

    def end(self) -> None:
        """The region is led by another, or in another term: what came of what is under way is not known here."""
        self.over = True
        if self._wake is not None:
            self._wake.cancel()
        jobs, self._jobs = self._jobs, {}
        for job in jobs.values():
            job.fail("unknown", 0)
        wishes, self._wishes = self._wishes, {}
        for answer in wishes.values():
            answer("the region's leader has just changed; try again")

    # -- turns

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._guarded, self._turn)

    def _guarded(self, work: Callable[[], None]) -> None:
        if self.over:
            return
        try:
            work()
        except Exception:
            self._fail(traceback.format_exc(limit=-6))

    def _turn(self) -> None:
        self._scheduled = False
        now = time.monotonic()
        inputs, self._inputs = self._inputs, []
        for event in inputs:
            self._carry_out(self.acting.step(now, event))
        proposals, self._proposals = self._proposals, []
        for batch in batches(proposals):
            self._carry_out(self.acting.step(now, Propose(batch)))
        self._offer()
        self._set_timer()

    def progress(self) -> None:
        """The region's state machine has applied more."""
        self._guarded(self._progress)

    def _progress(self) -> None:
        self._carry_out(self.acting.progress(time.monotonic()))
        self._offer()
        self._set_timer()

    def _on_wake(self) -> None:
        self._wake, self._wake_at = None, inf
        self.feed(Wake())

    def _set_timer(self) -> None:
        at = self.acting.core.next_wake()
        if self._wake is not None and at >= self._wake_at - TIMER_SLACK_S:
            return  # the timer that is set comes first; it looks again
        if self._wake is not None:
            self._wake.cancel()
            self._wake = None
        if at < inf:
            self._wake_at = at
            self._wake = self._loop.call_later(max(at - time.monotonic(), 0.0) + TIMER_SLACK_S, self._on_wake)

    def _offer(self) -> None:
        wanted = self.acting.wanted()
        if wanted is not None:
            self._propose(wanted)

    def _propose(self, wanted: bytes) -> None:
        if not self.over:
            self._stats.kept += 1
            self.under_way += 1
            self.host.submit(_PendingPersist(self, wanted, time.monotonic()))

    def refused(self, command: bytes, reason: str) -> None:
        """What was to be kept is not, or nobody knows: while this agent leads on it is offered again, and counts once."""
        if not self.over:
            self._stats.kept_again += 1
            self._loop.call_later(BUSY_S if reason in ("read_only", "busy") else RETRY_S, self._again, command)

    def _again(self, command: bytes) -> None:
        if self.acting.offered is command:
            self._propose(command)

    # -- effects

    def _carry_out(self, effects: tuple[ActingEffect, ...]) -> None:
        for effect in effects:
            if isinstance(effect, ToRegion):
                self._send(effect.region, effect.message)
            elif isinstance(effect, CommandApplied):
                self._on_answered(effect)
            elif isinstance(effect, Refused):
                self._on_refused(effect)
            elif isinstance(effect, Proposed):
                answer = self._wishes.pop(effect.ticket, None)
                if answer is not None:
                    answer("")
            else:
                self._on_changed_effect(effect)

    def _on_answered(self, effect: CommandApplied) -> None:
        job = self._jobs.pop(effect.ticket, None)
        if job is None:
            return
        if effect.outcome is None:
            self._loop.call_soon(job.fail, "unknown", self.leader)
        else:
            self._stats.commit_s.add(time.monotonic() - job.asked)
            self._loop.call_soon(job.finish, effect.outcome)

    def _on_refused(self, effect: Refused) -> None:
        job = self._jobs.pop(effect.ticket, None)
        if job is not None:
            self._stats.refuse(effect.reason)
            self._loop.call_soon(job.fail, effect.reason, effect.leader)
            return
        answer = self._wishes.pop(effect.ticket, None)
        if answer is not None:
            answer(effect.reason)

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
    """Of bounded size."""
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
