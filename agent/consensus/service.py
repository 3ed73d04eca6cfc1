"""The consensus service used by the rest of the agent: commands, reads, state machine access and status.

The data path does not depend on it. If it fails or has no leader, callers get an error and proxying continues.
"""

import asyncio
import time
import traceback
from collections.abc import Awaitable, Callable
from math import inf
from typing import TYPE_CHECKING, Final

from agent.cluster.gossip.facts import MEMBER_ROLES
from agent.consensus import messages, report
from agent.consensus.admin_commands import AdminCommands
from agent.consensus.applier import account
from agent.consensus.config import ConsensusConfig
from agent.consensus.directory import MemberDirectory
from agent.consensus.forwarder import Forwarder
from agent.consensus.group_state import GroupState
from agent.consensus.health import HealthMonitor, nearly_full_limits
from agent.consensus.interfaces import Consistency, Done
from agent.consensus.leader_loss import LeaderLoss
from agent.consensus.leader_tasks import TICK_S, LeaderTasks
from agent.consensus.lifecycle import Membership
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import Registry
from agent.consensus.member_state import MemberStateError
from agent.consensus.modes.core.epoch import BYZANTINE, NAMES
from agent.consensus.modes.switcher import ModeSwitcher
from agent.consensus.query_server import QueryHandler, QueryServer
from agent.consensus.reader import Reader
from agent.consensus.remote_reads import Answer, Demand, RemoteReader
from agent.consensus.replica.io import Changed, Storage
from agent.consensus.status import GroupStatus
from agent.consensus.wal.core.errors import WalCorrupt
from agent.consensus.wal.folder import WalInUse
from agent.core.host_port import Place
from agent.runtime.log import Logger
from agent.runtime.ticks import until_tick

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

POLL_S: Final = 0.25
SLOW_S: Final = 0.05
"""Log writes slower than this are reported to the core."""
HAND_OVER_S: Final = 3.0
"""How long shutdown waits for a leadership transfer and, for an in-memory voter, for its removal."""
REQUEST_TIMEOUT_S: Final = 5.0
"""For commands and reads that name no timeout."""


class ConsensusError(Exception):
    """A command or read failed. See `Consensus` for the values of `reason`."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class Consensus(GroupState):
    """One agent's participation in a group. `own_place(port)` returns the address to advertise for the bound port.

    Failure reasons are `busy`, `timeout` (no effect), `unknown` (may have taken effect), `read_only` (no writable disk), `too_large`,
    `invalid`, `stopped` and `off` (consensus is disabled on this agent; the `off` attribute says why).
    """

    Failed = ConsensusError

    def __init__(
        self,
        config: ConsensusConfig,
        cluster: str,
        name: str,
        directory: MemberDirectory,
        log: Logger,
        own_place: Callable[[int], Place],
        keys: Callable[[], tuple[bytes, ...]],
        tls: MutualTls | None = None,
        registry: Registry | None = None,
        emit_event: Callable[[str, str], None] = lambda kind, text: None,
    ) -> None:
        super().__init__(config, cluster, name, directory, log, keys, tls, registry, emit_event)
        self._own_place = own_place
        self._loop = asyncio.get_running_loop()
        self.messenger.on_service = self._on_service
        self.forwarder = Forwarder(self)
        self.forwarder.when_writable = self.messenger.when_writable
        self.messenger.on_lost = self._on_lost
        self.reader = Reader(self.host)
        self.remote_reader = RemoteReader(self.replica_link, self.send_message)
        self.query_server = QueryServer(self, self.send_message, self.messenger.when_writable)
        self.modes = ModeSwitcher(self, self.forwarder)
        self.admin_commands = AdminCommands(self, self.modes)
        self.leader_tasks: LeaderTasks | None = None
        self._leader = 0
        self._health_monitor = HealthMonitor(config.timing.replace_after)
        self._leader_loss = LeaderLoss(config.timing.election, POLL_S)
        self.watchers: list[Callable[[int], None]] = []
        """Called with the index after each slice of applied entries and after a snapshot is installed. They must not raise or block."""
        self.changed_watchers: list[Callable[[], None]] = []
        """Called when the local role, leader, term or membership changes."""
        self.lost_watchers: list[Callable[[str], None]] = []
        """Called with an agent's name when recent messages to it were lost."""
        self.on_global_message: Callable[[str, bytes], None] = lambda name, payload: None
        """Receives global group messages from agents in this region (`consensus.hierarchy`)."""
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None

    @property
    def has_lost_leader(self) -> bool:
        """Whether this agent had a leader, and has been without one for longer than an election takes."""
        return self._leader_loss.is_lasting and not self.off and not self._has_leader()

    def _has_leader(self) -> bool:
        """A member must receive the leader's heartbeats, and a client a replica's answers: gossip also names an unreachable leader."""
        if self.client_only:
            return self.replica_link.has_leader
        host = self.host()
        if host is not None and report.state(self) == "member":
            return host.leader != 0
        return bool(self.leader_name())

    # -- commands and reads

    def submit(
        self, command: bytes, done: Done, timeout_s: float = 0.0, session: int = 0, request: int = 0, acked: int = 0, *, safe: bool = False
    ) -> None:
        """Execute a command, then call `done("", outcome)` or `done(reason, None)`, never synchronously.

        A `timeout_s` of 0 uses the configured timeout. `safe` means that the command may be sent twice, which a session implies.
        """
        if self.off:
            self._loop.call_soon(done, "off", None)
            return
        self.forwarder.submit(command, done, timeout_s or REQUEST_TIMEOUT_S, session, request, acked, safe=safe)

    def read(
        self, consistency: Consistency, ready: Callable[[str, int], None], timeout_s: float = 0.0, max_staleness_s: float = inf
    ) -> None:
        """Call `ready("", index)` when `machine` may be read, or `ready(reason, 0)`.

        Read the machine inside the callback. A stale read may complete synchronously.
        """
        if self.off or self.client_only:
            self._loop.call_soon(ready, "off", 0)
            return
        self.reader.read(consistency, ready, timeout_s or REQUEST_TIMEOUT_S, max_staleness_s)

    def query(
        self, question: bytes, consistency: Consistency, answer: Answer, timeout_s: float, max_staleness_s: float = inf, hold_s: float = 0.0
    ) -> Callable[[], None]:
        """Run a query on a remote replica once its copy is fresh, and return a function that cancels it."""
        return self.remote_reader.query(question, consistency, answer, timeout_s, max_staleness_s, hold_s)

    def answer_with(self, handler: QueryHandler) -> None:
        """Set the handler that runs other agents' queries on the local copy."""
        self.query_server.handler = handler

    async def propose(
        self, command: bytes, timeout_s: float = 0.0, session: int = 0, request: int = 0, acked: int = 0, *, safe: bool = False
    ) -> Outcome:
        """The awaitable form of `submit`. Raises ConsensusError."""
        future: asyncio.Future[Outcome] = self._loop.create_future()

        def done(reason: str, outcome: Outcome | None) -> None:
            if not future.done():
                if outcome is None:
                    future.set_exception(ConsensusError(reason))
                else:
                    future.set_result(outcome)

        self.submit(command, done, timeout_s, session, request, acked, safe=safe)
        return await future

    async def wait_read(self, consistency: Consistency = "linearizable", timeout_s: float = 0.0, max_staleness_s: float = inf) -> int:
        """The awaitable form of `read`, returning the index. Read the machine before awaiting again. Raises ConsensusError."""
        future: asyncio.Future[int] = self._loop.create_future()

        def ready(reason: str, index: int) -> None:
            if not future.done():
                if reason:
                    future.set_exception(ConsensusError(reason))
                else:
                    future.set_result(index)

        self.read(consistency, ready, timeout_s, max_staleness_s)
        return await future

    # -- lifecycle

    async def start(self, place: Place) -> None:
        """Listen, and start bootstrapping or joining the group. Raises OSError if the address is in use."""
        await self.transport.start(place)
        self.place = self._own_place(self.transport.place[1])
        self._task = self._loop.create_task(self._live())
        if not self.client_only:
            self._timer = self._loop.call_later(TICK_S, self._tick)

    async def _live(self) -> None:
        if not self.client_only:
            await self._guarded(self.lifecycle.begin())
            self._adopt()
        while True:
            try:
                self.seen = self.directory.seen(self.config.group)
                if not self.off and not self.client_only and self.lifecycle.member is None:
                    await self._guarded(self.lifecycle.poll(self.seen))
                    self._adopt()
                await self._poll()
            except Exception:
                self.log.error("consensus_fault", text=traceback.format_exc(limit=-5))
            await asyncio.sleep(until_tick(self._loop.time(), POLL_S))

    async def _guarded(self, work: Awaitable[object]) -> None:
        """Await `work`. On failure, report it and disable consensus without affecting the rest of the agent."""
        try:
            await work
        except (MemberStateError, WalCorrupt, WalInUse, OSError) as error:
            self._switch_off(str(error))
        except Exception as error:
            self._switch_off(account(error))

    def _switch_off(self, why: str) -> None:
        self.off = why
        self.log.error("consensus_disabled", text=why)
        self.emit_event("consensus", f"off: {why}")

    def _adopt(self) -> None:
        """Connect and start a newly created member."""
        member = self.lifecycle.member
        if member is None or self.leader_tasks is not None:
            return
        host = member.host
        self.messenger.attach(host, self.lifecycle.group_id)
        self.messenger.know(host.members)
        host.on_changed = self._on_changed
        self.modes.adopt(member)
        host.applier.watchers.append(self._on_applied)
        self.leader_tasks = LeaderTasks(
            self.config, host, member.machine, self.lifecycle.group_id, self.log, lambda text: self.emit_event("consensus", text)
        )
        member.store.start(member)
        host.start()

    def _on_applied(self, index: int) -> None:
        for watcher in self.watchers:
            watcher(index)

    def _on_changed(self, changed: Changed) -> None:
        self.messenger.know(changed.members)
        if changed.leader != self._leader:
            self._leader = changed.leader
            name = self.messenger.name_of(changed.leader) or (str(changed.leader) if changed.leader else "nobody")
            self.log.info("consensus_leader", leader=name, term=changed.term, role=changed.role, why=changed.why)
            self.emit_event("consensus", f"{name} leads in term {changed.term}")
            self._loop.call_soon(self.forwarder.leader_changed)
        self.publish()
        for watcher in self.changed_watchers:
            watcher()

    def _on_lost(self, name: str) -> None:
        self.forwarder.lost(name)
        self.query_server.lost(name)
        self.replica_link.lost(name)
        for watcher in self.lost_watchers:
            watcher(name)

    # -- periodic work

    def _tick(self) -> None:
        self._timer = self._loop.call_later(TICK_S, self._tick)
        member, leader_tasks = self.lifecycle.member, self.leader_tasks
        if member is None or leader_tasks is None or member.host.broken:
            return
        try:
            leader_tasks.tick()
            member.snapshots.poll()
            slow_s = member.store.slow_s
            if slow_s > SLOW_S:
                member.host.feed(Storage(member.writable, slow_s))
        except Exception:
            member.host.fail(traceback.format_exc(limit=-5))

    async def _poll(self) -> None:
        member = self.lifecycle.member
        if member is not None and not self.leaving:
            if member.host.broken and not self.off:
                self._switch_off(member.host.broken)
            elif member.host.role == "removed" or self.lifecycle.waits_for_vanished_group(self.seen):
                await self._rejoin(member)
        self._assess_health()
        self._exchange_advertisements()
        self.transport.recheck()
        self.detours.poll(self.leader_name())
        if self.client_only:
            self._poll_replica_link()
        host = self.host()
        if self.leader_tasks is not None and host is not None:
            self.leader_tasks.poll({**self.seen, self.name: self.own_seen()})
        if host is not None and host.mode != BYZANTINE:  # where a read costs a round of signed messages
            self.reader.refresh_if_idle()
        self.modes.poll()
        self._leader_loss.poll(self._has_leader())
        self.forwarder.leader_changed()

    def _assess_health(self) -> None:
        member = self.lifecycle.member
        if member is None or not self.leads:
            self._health_monitor.reset()
            self.own_assessment = None
            return
        host, now = member.host, time.monotonic()
        followers = report.followers(self, member, now)
        self.own_assessment = self._health_monitor.assess(
            now, host.members, followers, host.core.commit, host.mode == BYZANTINE, nearly_full_limits(member.machine)
        )

    def _poll_replica_link(self) -> None:
        if self.forwarder.in_flight:
            self.replica_link.want(Demand.URGENT)
        reachable = [name for name in self.replicas if self.transport.connected(name) or name in self.messenger.detours]
        self.replica_link.poll(reachable, self.advertised_leader)

    async def _rejoin(self, member: Membership) -> None:
        """Discard a membership that the group removed, or in a group that has vanished, so that the agent can rejoin under a new ID."""
        self.emit_event("consensus", "is no longer a member and is asking to rejoin")
        self.log.info("consensus_removed", member=member.host.me)
        self.messenger.detach()
        self.modes.detach()
        self.leader_tasks = None
        await member.stop()
        await self._guarded(self.lifecycle.forget())

    # -- peers

    def _on_service(self, name: str, message: messages.Message) -> None:
        if isinstance(message, messages.Commands):
            self.forwarder.take_commands(name, message.items)
        elif isinstance(message, messages.Outcomes):
            self.forwarder.take_outcomes(message.items)
        elif isinstance(message, messages.Queries):
            self._take_queries(name, message.items)
        elif isinstance(message, messages.QueryResults):
            self._take_query_results(name, message.items)
        elif isinstance(message, messages.GlobalEnvelope):
            self.on_global_message(name, message.payload)
        elif isinstance(message, messages.Consent | messages.Window):
            self.modes.take(name, message)
        else:
            self.admin_commands.take(name, message)

    def _take_queries(self, name: str, queries: tuple[messages.Query, ...]) -> None:
        for query in queries:
            if query.ticket != messages.PROBE_TICKET:
                self.query_server.take_query(name, query)
            elif (host := self.host()) is None or self.leaving:
                self.query_server.answer_probe(name, "", "stopped")
            else:
                leader = self.name if host.leads else self.messenger.name_of(host.leader)
                self.query_server.answer_probe(name, leader, "")

    def _take_query_results(self, name: str, results: tuple[messages.CommandResult, ...]) -> None:
        if results and results[0].ticket == messages.PROBE_TICKET:
            self.replica_link.on_probe_result(name, results[0])
        else:
            self.remote_reader.take_results(results)

    # -- shutdown

    async def hand_over(self) -> None:
        """If this member leads, transfer leadership and wait at most `HAND_OVER_S`."""
        host = self.host()
        if host is None or not host.leads or len(host.members.voters) < 2:
            return
        host.transfer(0, lambda reason, index: None)
        await self._wait_until(lambda: not host.leads or bool(host.broken))

    async def stop(self) -> None:
        """Transfer leadership, leave the group if the state is only in memory, and close the log."""
        await self.hand_over()
        host = self.host()
        if host is not None and self.config.memory and not self.off and len(host.members.voters) > 1:
            self.leaving = True  # the in-memory log will be lost, so the group must not rely on it
            self.publish()
            await self._wait_until(lambda: host.role == "removed" or host.me not in host.applier.members.voters)
        if self._timer is not None:
            self._timer.cancel()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        self.leaving = True
        self.forwarder.stop()
        self.reader.stop()
        self.remote_reader.stop()
        self.admin_commands.stop()
        if (member := self.lifecycle.member) is not None:
            self.transport.flush()
            await member.stop()
        await self.transport.stop()

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        end_at = time.monotonic() + HAND_OVER_S
        while not condition() and time.monotonic() < end_at:  # noqa: ASYNC110 - what is waited for has no event
            await asyncio.sleep(0.02)

    def status(self) -> GroupStatus:
        """Return the body of `GET /consensus`."""
        lifecycle, config = self.lifecycle, self.config
        member = lifecycle.member
        host = member.host if member is not None else None
        return {
            "name": self.name,
            "group": config.group,
            "group_id": f"{lifecycle.group_id:x}" if lifecycle.group_id else "",
            "member": lifecycle.member_state.member if config.role != "client" else 0,
            "state": report.state(self),
            "ready": not self.off and bool(self.leads or self.leader_name()) and not self.has_lost_leader,
            "reason": self.off or (lifecycle.why if not self.client_only and (host is None or not host.leader) else ""),
            "role": MEMBER_ROLES[self.own_info().role],
            "leader": host.leader if host is not None else 0,
            "leader_name": self.name if self.leads else self.leader_name(),
            "term": host.term if host is not None else 0,
            "mode": NAMES[member.core.mode] if member is not None else "ordered",
            "epoch": member.core.state.number if member is not None else 0,
            "durable": bool(config.data) and not config.memory,
            "writable": member.writable if member is not None else False,
            "commit": host.core.commit if host is not None else 0,
            "applied": host.applier.index if host is not None else 0,
            "machine_time_ms": self.machine_ms(),
            "revision": member.machine.revision if member is not None else 0,
            "staleness_s": None if self.reader.age_s() == inf else round(self.reader.age_s(), 3),
            "log_bytes": member.store.stats.log_bytes if member is not None else 0,
            "snapshot_index": member.snapshots.last if member is not None else 0,
            "snapshot_bytes": member.store.stats.snapshot_bytes if member is not None else 0,
            "in_flight": self.forwarder.in_flight,
            "last_change": self.leader_tasks.last_change if self.leader_tasks is not None else "",
            "groups_seen": self.groups,
            "health": report.health(self.health()) if self._has_leader() else None,
            "members": report.members(self),
            "peers": self.transport.peers(),
        }
