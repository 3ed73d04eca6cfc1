"""Drives a replica: batches the inputs of one event loop iteration, steps the core and executes its effects in order.

An iteration costs one `Propose`, at most one `Read` per read kind, one write per peer and one log call, whatever the load. It creates
no tasks. `agent.consensus.replica.io` lists the host's duties.

The replica runs on the agent's event loop, because a separate process would add a hop to every request.
"""

import asyncio
import time
from collections.abc import Callable
from math import inf
from typing import Any, Final

from agent.consensus.applier import Applier, account
from agent.consensus.interfaces import HostLog, Job, Ready
from agent.consensus.machine.envelope import TICK, seal
from agent.consensus.machine.footprints import blind_keys_in, keys_in
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.renewals import Renewals
from agent.consensus.machine.shared import NEVER_MS
from agent.consensus.machine_time import MachineTime
from agent.consensus.modes.conflicts import Conflicts
from agent.consensus.modes.core.epoch import BYZANTINE, FAST, ORDERED
from agent.consensus.raft.fast.keys import Keys
from agent.consensus.replica import io
from agent.consensus.replica.io import Applied, Change, Input, Propose, Read, Replica, Transfer, Wake
from agent.consensus.replica.log import EPOCH, Members
from agent.consensus.stats import HostStats
from agent.runtime.log import Logger

TIMER_SLACK_S: Final = 0.0005
TICKETS_MAX: Final = 20_000
"""Pending commands and reads. Further ones are refused (`busy`)."""
FAST_WINDOW_MIN: Final = 1_024
"""Minimum session window for the fast path. It far exceeds what witnesses hold, so replay in any order stays within it."""
PROPOSE_BYTES_MAX: Final = 4 * 1024 * 1024
"""Limit on the commands proposed in one event-loop iteration."""
GATHER_S: Final = 0.001
"""How long new reads wait behind an in-flight round, so that more of them share the cost of the next."""


class ReadQueue:
    """Batches pending reads and decides when to submit them to the replica. Keeps lease reads and ReadIndex reads in separate batches."""

    def __init__(self) -> None:
        self._new: dict[bool, list[Ready]] = {False: [], True: []}
        self._in_flight: dict[int, list[Ready]] = {}
        """In-flight batches by ticket."""
        self._submitted_at = -inf

    def __len__(self) -> int:
        """Number of in-flight batches."""
        return len(self._in_flight)

    def add(self, ready: Ready, lease: bool) -> None:
        self._new[lease].append(ready)

    @property
    def due_at(self) -> float:
        """The deadline for submitting the queued reads."""
        return self._submitted_at + GATHER_S if self._new[False] or self._new[True] else inf

    def due(self, now: float) -> list[tuple[bool, list[Ready]]]:
        """Remove and return the (lease, reads) batches to submit now."""
        new = self._new
        if (self._in_flight and now < self._submitted_at + GATHER_S) or not (new[False] or new[True]):
            return []
        self._new = {False: [], True: []}
        self._submitted_at = now
        return [(lease, reads) for lease, reads in new.items() if reads]

    def submitted(self, ticket: int, reads: list[Ready]) -> None:
        """Record a batch submitted to the replica."""
        self._in_flight[ticket] = reads

    def take(self, ticket: int) -> list[Ready] | None:
        """Remove and return the reads of a completed batch."""
        return self._in_flight.pop(ticket, None)

    def take_all(self) -> list[Ready]:
        """Remove and return all reads, for shutdown."""
        all_reads = [ready for reads in (*self._in_flight.values(), *self._new.values()) for ready in reads]
        self._in_flight.clear()
        self._new = {False: [], True: []}
        return all_reads


class Host:
    """Runs one replica. The owner sets the callback attributes before `start`.

    `submit`, `read` and `feed` only queue their input. `_run_iteration` then steps the core with all of it, passes each effect to its
    handler from `_table`, and lets the `Applier` apply committed entries, which finishes the waiting jobs. After `fail`, the host stays
    stopped.
    """

    def __init__(
        self, me: int, core: Replica, log_store: HostLog, machine: Machine, log: Logger, machine_time: MachineTime | None = None
    ) -> None:
        self.me = me
        self.core = core
        self.time = machine_time or MachineTime(machine)
        self.store = log_store
        self.log = log
        self.stats = HostStats()
        self.applier = Applier(machine, self.stats, self._applied, self.fail)
        self.applier.on_fault = self._on_fault
        self.send: Callable[[int, object], None] = lambda to, message: None
        self.flush: Callable[[], None] = lambda: None
        self.on_changed: Callable[[io.Changed], None] = lambda changed: None
        self.on_epoch_started: Callable[[io.EpochStarted], None] = lambda began: None
        self.read_chunk: Callable[[io.ReadChunk], None] = lambda request: None
        self.store_chunk: Callable[[io.StoreChunk], None] = lambda chunk: None
        self.on_compact: Callable[[int], None] = log_store.compact
        self.role = "follower"
        self.term = 0
        self.members = Members()
        self.broken = ""
        """Why the replica stopped, or empty while it runs."""
        self._clock = time.monotonic
        self._loop = asyncio.get_running_loop()
        self._inputs: list[Input] = []
        self._proposals: list[tuple[int, bytes]] = []
        self._proposal_bytes = 0
        self.mode = ORDERED
        """The current epoch's mode."""
        self.has_capacity: Callable[[], bool] = lambda: True
        """In a Byzantine epoch, whether the core accepts another request. Commands are batched until it does."""
        self.conflicts: Conflicts | None = None  # conflict sampler, set only for mode selection
        self.fast = False
        """Whether a follower may acknowledge blind writes after one round trip (`consensus/raft/fast`)."""
        self._renewals = Renewals()
        self._proposal_keys: list[Keys | None] = []
        self._fast: list[tuple[int, bytes, Keys]] = []
        self._fast_tickets: set[int] = set()
        self._reads = ReadQueue()
        self._ticket = 0
        self._jobs: dict[int, Job] = {}
        self._admin_callbacks: dict[int, Callable[[str, int], None]] = {}
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf
        self._handlers = self._table()

    def _table(self) -> dict[type, Callable[[Any], None]]:
        """Map each effect type to its handler."""
        return {
            io.Send: self._on_send,
            io.Persist: self._on_persist,
            io.Deliver: self._on_deliver,
            io.Proposed: self._on_proposed,
            io.FastDecided: self._on_fast_decided,
            io.FastUndecided: self._on_fast_undecided,
            io.Refused: self._on_refused,
            io.ReadReady: self._on_read_ready,
            io.ReadChunk: lambda effect: self.read_chunk(effect),
            io.StoreChunk: lambda effect: self.store_chunk(effect),
            io.Compact: lambda effect: self.on_compact(effect.index),
            io.TakeSnapshot: lambda effect: self.applier.mark(effect.members, effect.epoch),
            io.EpochStarted: self._on_epoch_started,
            io.Changed: self._on_changed_effect,
        }

    # -- requests

    @property
    def leader(self) -> int:
        return self.core.leader

    @property
    def leads(self) -> bool:
        return self.role == "leader"

    @property
    def takes(self) -> bool:
        """Whether this member accepts commands: the leader does, and so does every voter in a Byzantine epoch."""
        if self.mode == BYZANTINE:
            return self.me in self.members.voters
        return self.role == "leader"

    @property
    def in_flight(self) -> int:
        """Commands without an outcome yet."""
        return len(self._jobs) + self.applier.waiting

    def submit(self, job: Job) -> None:
        """Propose a command. The job's `finish` or `fail` is called later, never synchronously."""
        if len(self._jobs) + self.applier.waiting >= TICKETS_MAX or self.broken or self._proposal_bytes > PROPOSE_BYTES_MAX:
            reason = "stopped" if self.broken else "busy"
            self.stats.refuse(reason)
            self._loop.call_soon(job.fail, reason, 0)
            return
        data = seal(self.machine_ms(), job.session, job.request, job.acked, job.command)
        if self.conflicts is not None:
            self.conflicts.note(job.command, job.submitted_at)
        self._ticket += 1
        self._jobs[self._ticket] = job
        self._proposals.append((self._ticket, data))
        if self.fast:
            self._proposal_keys.append(keys_in(self.applier.machine.registry, job.command))
        self._proposal_bytes += len(data)
        if not self._scheduled:
            self._schedule()

    def submit_fast(self, job: Job) -> bool:
        """Propose a command on the fast path from a follower, or return False if it needs the ordered path.

        A job that fails with `unknown` may have taken effect, and can be retried under its session.
        """
        machine = self.applier.machine
        if not self.fast or self.leads or not self.leader or self.broken or self.me not in self.members.voters:
            return False
        session = machine.sessions.table.get(job.session)
        if session is None or session.window < FAST_WINDOW_MIN or len(self._jobs) >= TICKETS_MAX or not machine.has_capacity():
            return False
        if not self._renewals.reach(job.session, session.lease.ttl_ms, self._clock(), machine.revision):
            return False
        keys = blind_keys_in(machine.registry, machine.shared.limits, job.command)
        if keys is None:
            return False
        self._ticket += 1
        self._jobs[self._ticket] = job
        self._fast_tickets.add(self._ticket)
        self._fast.append((self._ticket, seal(0, job.session, job.request, 0, job.command), keys))
        if not self._scheduled:
            self._schedule()
        return True

    def renewed(self, session: int, asked: float, revision: int) -> None:
        self._renewals.note(session, asked, revision)

    def read(self, ready: Ready, *, lease: bool = False) -> None:
        """Call `ready`, never synchronously, once everything committed before now is applied."""
        if self.broken:
            self._loop.call_soon(ready, "stopped", 0)
            return
        self._reads.add(ready, lease)
        if not self._scheduled:
            self._schedule()

    def change(self, members: Members, callback: Callable[[str, int], None]) -> None:
        """Change the membership. `callback` receives ("", index) or (reason, 0)."""
        self._ticket += 1
        self._admin_callbacks[self._ticket] = callback
        self.feed(Change(self._ticket, members))

    def transfer(self, to: int, callback: Callable[[str, int], None]) -> None:
        """Transfer leadership to `to`, or to the best candidate if 0. A tick goes first, so that the successor continues from now."""
        if self.leads and self.mode != BYZANTINE and self.applier.machine.next_due() != NEVER_MS:
            self._ticket += 1
            self.feed(Propose(((self._ticket, seal(self.machine_ms(), 0, 0, 0, TICK)),)))
        self._ticket += 1
        self._admin_callbacks[self._ticket] = callback
        self.feed(Transfer(self._ticket, to))

    def end_epoch(self, data: bytes, callback: Callable[[str, int], None]) -> None:
        """Propose an encoded `Epoch`. `callback` receives an empty reason once it is in the log, or the refusal."""
        self._ticket += 1
        self._admin_callbacks[self._ticket] = callback
        self.feed(Propose(((self._ticket, data),), EPOCH))

    def machine_ms(self) -> int:
        """Return the machine time to stamp on a new command."""
        return self.time.now_ms()

    # -- driving the core

    def feed(self, event: Input) -> None:
        """Queue an input for the next event-loop iteration."""
        self._inputs.append(event)
        if not self._scheduled:
            self._schedule()

    def start(self) -> None:
        self.feed(Wake())

    def stop(self) -> None:
        """Stop immediately. The log's owner closes it."""
        self.fail("stopped")

    def _schedule(self) -> None:
        self._scheduled = True
        self._loop.call_soon(self._run_iteration)

    def _run_iteration(self) -> None:
        self._scheduled = False
        if self.broken:
            return
        try:
            self._step_core()
            self.flush()
            if self.applier.queued:
                self.applier.run()
        except Exception as error:
            self.fail(account(error))
            return
        self.flush()
        self._set_timer()

    def _step_core(self) -> None:
        now = self._clock()
        step, handlers = self.core.step, self._handlers
        inputs = self._inputs
        if inputs:
            self._inputs = []
            for event in inputs:
                for effect in step(now, event):
                    handlers[type(effect)](effect)
        if self._proposals and (self.mode != BYZANTINE or self.has_capacity()):
            items, self._proposals = tuple(self._proposals), []
            self._proposal_bytes = 0
            self.stats.proposed += len(items)
            self.stats.batch.add(len(items))
            keys, self._proposal_keys = self._proposal_keys, []
            for effect in step(now, Propose(items, keys=tuple(keys) if len(keys) == len(items) else ())):
                handlers[type(effect)](effect)
        if self._fast:
            fast, self._fast = tuple(self._fast), []
            for effect in step(now, io.FastPropose(fast)):
                handlers[type(effect)](effect)
        for lease, reads in self._reads.due(now):
            if len(self._reads) > TICKETS_MAX:
                for ready in reads:
                    self._loop.call_soon(ready, "busy", 0)
                continue
            self._ticket += 1
            self._reads.submitted(self._ticket, reads)
            for effect in step(now, Read(self._ticket, lease)):
                handlers[type(effect)](effect)

    def _wake(self) -> None:
        self._timer = None
        self._timer_at = inf
        self.feed(Wake())

    def _set_timer(self) -> None:
        wake_at = min(self.core.next_wake(), self._reads.due_at)
        if wake_at >= self._timer_at - TIMER_SLACK_S and self._timer is not None:
            return  # the existing timer fires first and will reschedule
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if wake_at < inf:
            self._timer_at = wake_at
            self._timer = self._loop.call_later(max(wake_at - self._clock(), 0.0) + TIMER_SLACK_S, self._wake)

    def _applied(self, index: int) -> None:
        """Report the applied index to the core."""
        if self.mode == BYZANTINE:
            self.time.follow()
        for effect in self.core.step(self._clock(), Applied(index)):
            self._handlers[type(effect)](effect)

    # -- effects

    def _on_send(self, effect: io.Send) -> None:
        self.send(effect.to, effect.message)

    def _on_persist(self, effect: io.Persist) -> None:
        self.store.persist(effect)

    def _on_deliver(self, effect: io.Deliver) -> None:
        self.applier.queue(effect.entries)

    def _on_fast_decided(self, effect: io.FastDecided) -> None:
        """Acknowledge a command that is certain to execute. Its revision is not known yet."""
        self._fast_tickets.discard(effect.ticket)
        job = self._jobs.pop(effect.ticket, None)
        if job is not None:
            self.stats.fast_s.add(self._clock() - job.submitted_at)
            job.finish(Outcome())

    def _on_fast_undecided(self, effect: io.FastUndecided) -> None:
        self._fast_tickets.discard(effect.ticket)
        job = self._jobs.pop(effect.ticket, None)
        if job is not None:
            self._loop.call_soon(job.fail, "unknown", self.leader)

    def _on_proposed(self, effect: io.Proposed) -> None:
        self._fast_tickets.discard(effect.ticket)
        job = self._jobs.pop(effect.ticket, None)
        if job is not None:
            self.applier.expect(effect.index, effect.term, job)
            return
        callback = self._admin_callbacks.pop(effect.ticket, None)
        if callback is not None:
            callback("", effect.index)

    def _on_refused(self, effect: io.Refused) -> None:
        job = self._jobs.pop(effect.ticket, None)
        if job is not None:
            # A "lost" command was in flight at the end of an epoch or is covered by a snapshot, so it may have executed.
            reason = "unknown" if effect.reason == "lost" else effect.reason
            if effect.ticket in self._fast_tickets and reason != "unknown":
                reason = "not_leader"  # a fast path limit may be the cause, so retry on the ordered path
            else:
                self.stats.refuse(reason)
            self._fast_tickets.discard(effect.ticket)
            self._loop.call_soon(job.fail, reason, effect.leader)
            return
        reads = self._reads.take(effect.ticket)
        if reads is not None:
            for ready in reads:
                self._loop.call_soon(ready, effect.reason, 0)
            return
        callback = self._admin_callbacks.pop(effect.ticket, None)
        if callback is not None:
            callback(effect.reason, 0)

    def _on_read_ready(self, effect: io.ReadReady) -> None:
        reads = self._reads.take(effect.ticket)
        if reads is not None:
            self.stats.reads += len(reads)
            self.applier.when(effect.index, reads)

    def _on_changed_effect(self, effect: io.Changed) -> None:
        if self.mode == BYZANTINE or (effect.role == "leader" and self.role != "leader"):
            self.time.begin()
        if effect.role == "candidate" and self.role != "candidate":
            self.stats.elections += 1
        self.role, self.term, self.members = effect.role, effect.term, effect.members
        self.on_changed(effect)

    def _on_epoch_started(self, effect: io.EpochStarted) -> None:
        self.mode = effect.mode
        self.fast = effect.mode == FAST
        self._renewals.clear()  # a Byzantine node may have set the time
        self.time.trusting = effect.mode != BYZANTINE
        if effect.mode == BYZANTINE:
            self.time.settle()
        self.on_epoch_started(effect)

    # -- failure

    def _on_fault(self, text: str) -> None:
        self.stats.faults += 1
        self.log.error("consensus_fault", text=text)

    def fail(self, why: str) -> None:
        """Stop permanently and fail all waiters, since continuing from an unknown state is unsafe."""
        if self.broken:
            return
        self.broken = why
        if self._timer is not None:
            self._timer.cancel()
        if why != "stopped":
            self.log.error("consensus_stopped", text=why)
        jobs, self._jobs = self._jobs, {}
        for job in jobs.values():
            job.fail("stopped", 0)
        for ready in self._reads.take_all():
            ready("stopped", 0)
        for callback in self._admin_callbacks.values():
            callback("stopped", 0)
        self._admin_callbacks.clear()
        self.applier.stop()
