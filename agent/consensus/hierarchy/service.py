"""The global consensus service: global commands, reads of the regional copy, and status.

It observes the regional group and represents the region while this agent leads it. If the region is partitioned or no region leads,
callers get an error; regional operations never wait for it.
"""

import asyncio
import time
import traceback
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Final

from agent.cluster.gossip.facts import RegionEndpoint
from agent.consensus.hierarchy import messages
from agent.consensus.hierarchy.admin_commands import RegionCommands
from agent.consensus.hierarchy.bootstrap import rivals_of
from agent.consensus.hierarchy.config import HierarchyConfig
from agent.consensus.hierarchy.core.part import LIMITS
from agent.consensus.hierarchy.forwarding import GlobalForwarder
from agent.consensus.hierarchy.group_state import POLL_S, GlobalState
from agent.consensus.hierarchy.reader import WANTED_S, GlobalReader
from agent.consensus.hierarchy.region_replica import RegionReplica
from agent.consensus.hierarchy.status import GlobalStatus
from agent.consensus.interfaces import CallbackJob, Consistency, Done
from agent.consensus.machine.commands import SetLimits
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.query_server import QueryHandler, QueryServer
from agent.consensus.raft import wire as raft_wire
from agent.consensus.remote_reads import Answer, RemoteReader
from agent.consensus.replica.io import Changed, Receive
from agent.consensus.replica.log import Members
from agent.consensus.service import REQUEST_TIMEOUT_S
from agent.core.host_port import Place, join_address
from agent.runtime.peers.wire import Frame

if TYPE_CHECKING:
    from agent.consensus.gossip_directory import GossipDirectory
    from agent.consensus.service import Consensus
    from agent.runtime.tls.mutual import MutualTls

REGIONS_MAX: Final = 64
"""Regions whose endpoints are remembered."""
WITHOUT_ELECTIONS: Final = 3.0
"""Election timeouts without a global leader after which commands fail immediately (`not_leader`). By then this region is partitioned or a
majority of regions is down.
"""
IDLE_POLL_S: Final = 2.0
"""Status polling interval for agents with no replica and no commands in flight."""
SYNC_HEARTBEATS: Final = 2
"""Heartbeats between the no-op commands that confirm the freshness of a region's copy."""
IDLE_SYNCS: Final = 10.0
"""Multiplies the time between syncs while there are no bounded-staleness reads."""
HAND_OVER_S: Final = 2.0
"""How long shutdown waits for a global leadership transfer."""


class Hierarchy(GlobalState):
    """One agent's participation in the global group.

    `group` is the group name without the region suffix. `own_place(port)` returns the address to advertise to other regions.
    """

    def __init__(
        self,
        consensus: Consensus,
        config: HierarchyConfig,
        group: str,
        cluster: str,
        region: str,
        directory: GossipDirectory,
        own_place: Callable[[int], Place],
        keys: Callable[[], tuple[bytes, ...]],
        tls: MutualTls | None = None,
    ) -> None:
        super().__init__(consensus, config, group, cluster, region, keys, tls)
        self.directory = directory
        self.region_transport.on_replica = self._on_replica
        self.region_transport.on_service = lambda peer, payload: self._on_message(f"@{peer}", payload)
        self.region_transport.on_lost = self._on_lost
        self.forwarder = GlobalForwarder(self, self.stats)
        self.reader = GlobalReader(self)
        self.admin_commands = RegionCommands(self)
        self.remote_reader = RemoteReader(consensus.replica_link, self.send_query)
        self.query_server = QueryServer(self, self.send_query, consensus.messenger.when_writable)
        self.bootstrapping = False
        self._previous_replica: RegionReplica | None = None
        """The previous replica, while its writes may still commit. The next one must wait for them."""
        self.watchers: list[Callable[[int], None]] = []
        """Like `Consensus.watchers`, for the global state."""
        self.place: Place = ("", 0)
        self._own_place = own_place
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._marking = False
        self._resizing_history = False
        self._marked_at = -inf
        self._wanted_until = -inf
        """Until when other agents in the region need refreshes for bounded-staleness reads."""
        self._applied = 0
        self._machine: Machine | None = None
        self._has_joined = False
        consensus.watchers.append(self._on_applied)
        consensus.changed_watchers.append(self._update_replica)
        consensus.lost_watchers.extend((self.forwarder.lost, self.query_server.lost))
        consensus.on_global_message = self._on_message

    # -- commands and reads

    @property
    def machine(self) -> Machine | None:
        """The local copy of the global state."""
        part = self.part
        machine = part.machine if part is not None else None
        if machine is not None and machine is not self._machine:
            if self._machine is not None:
                machine.watch(self._machine.shared.watched)  # a regional snapshot replaced the machine
            self._machine = machine
        return machine

    def applied(self) -> int:
        part = self.part
        return part.applied if part is not None else 0

    @property
    def leads(self) -> bool:
        """Whether this agent represents the leading region."""
        return self.replica is not None and self.replica.leads

    @property
    def is_alone(self) -> bool:
        """Whether the region is an adopted group that has not joined a global group yet. Once false, it stays false."""
        if not self.config.adopt_groups or self._has_joined:
            return False
        part = self.part
        leader = self.directory.endpoint_of(self.group, self.consensus.leader_name())
        self._has_joined = bool(part is not None and part.me) or bool(leader is not None and leader.group_id)
        return not self._has_joined

    def submit(
        self, command: bytes, done: Done, timeout_s: float = 0.0, session: int = 0, request: int = 0, acked: int = 0, *, safe: bool = False
    ) -> None:
        """Like `Consensus.submit`, for a global command."""
        if self.consensus.off:
            self._loop.call_soon(done, "off", None)
        elif self.is_alone or self.without_s() > WITHOUT_ELECTIONS * self.config.timing.election:
            self._loop.call_soon(done, "not_leader", None)
        else:
            self.forwarder.submit(command, done, timeout_s or REQUEST_TIMEOUT_S, session, request, acked, safe=safe)

    def read(self, consistency: str, ready: Callable[[str, int], None], timeout_s: float = 0.0, max_staleness_s: float = inf) -> None:
        """Like `Consensus.read`, for the region's copy of the global state."""
        if self.consensus.off or self.client_only:
            self._loop.call_soon(ready, "off", 0)
            return
        self.reader.read(consistency, ready, timeout_s or REQUEST_TIMEOUT_S, max_staleness_s)

    def query(
        self, question: bytes, consistency: Consistency, answer: Answer, timeout_s: float, max_staleness_s: float = inf, hold_s: float = 0.0
    ) -> Callable[[], None]:
        return self.remote_reader.query(question, consistency, answer, timeout_s, max_staleness_s, hold_s)

    def answer_with(self, handler: QueryHandler) -> None:
        self.query_server.handler = handler

    # -- lifecycle

    async def start(self, place: Place) -> None:
        """Listen for other regions. Raises OSError if the address is in use."""
        if not self.client_only:  # a client never represents its region
            await self.region_transport.transport.start(place)
            self.place = self._own_place(self.region_transport.transport.place[1])
        self._poll()

    def _poll(self) -> None:
        """Run the periodic tasks, four times a second."""
        self._timer = self._loop.call_later(POLL_S, self._poll)
        self.leader_loss.poll(self.has_leader())
        replica_work = (self._on_endpoints, self._update_replica, self._bootstrap, self._mark, self._resize_history)
        common_work = (self._request_status, self.forwarder.leader_changed)
        for work in common_work if self.client_only else (*replica_work, *common_work):
            try:
                work()
            except Exception:
                self.log.error("global_fault", text=traceback.format_exc(limit=-5))

    def _on_endpoints(self) -> None:
        part = self.part
        advertised = self.directory.endpoints(self.group)
        self.endpoints.update(advertised)
        if len(self.endpoints) > REGIONS_MAX:
            self.endpoints = dict(list(advertised.items())[:REGIONS_MAX])
        if self.config.adopt_groups and part is not None and part.group:
            self._note_rivals(rivals_of(part.group, advertised))
        self.region_transport.wire_group = f"global/{part.group:x}" if part is not None and part.group else ""
        self.region_transport.poll(self.endpoints, dial=self.replica is not None)
        home = self.consensus.lifecycle.group_id
        if part is not None and home:
            endpoint = RegionEndpoint(part.me or home, part.group, self.place[0], self.place[1], self.consensus.leads)
            self.directory.advertise_endpoint(self.group, endpoint)

    def _note_rivals(self, rivals: list[str]) -> None:
        if rivals and not self.rivals:
            self.rivals_since = time.monotonic()
            self.log.error("global_split", regions=rivals, text="these regions have another global group, so this one is suspended")
        self.rivals = rivals

    def _update_replica(self) -> None:
        """Start or stop the region's replica. It starts once earlier leaders' writes are applied, and lasts for this term."""
        host, part, replica = self.consensus.host(), self.part, self.replica
        is_member = part is not None and part.me != 0 and part.home == self.consensus.lifecycle.group_id
        represents = host is not None and host.leads and is_member and not self.rivals
        if replica is not None and (
            not represents or host is None or host.term != replica.life or part is not replica.part or part.me != replica.member
        ):
            self._stop_replica()
            replica = None
        if self._previous_replica is not None and (
            not self._previous_replica.in_flight or host is None or host.term != self._previous_replica.life
        ):
            self._previous_replica = None
        settled = host is not None and host.applier.term == host.term and self._previous_replica is None
        if replica is None and represents and host is not None and part is not None and settled:
            self.replica = RegionReplica(host, part, self.config.timing, self.stats, self.across, self._on_global_changed, self._on_broken)
            self.stats.acted += 1
            self.log.info("global_became_representative", region=self.region, term=host.term)
            self.replica.start()
            self.region_transport.poll(self.endpoints, dial=True)

    def _stop_replica(self) -> None:
        replica, self.replica = self.replica, None
        if replica is not None:
            replica.end()
            self._previous_replica = replica
            self._loop.call_soon(self.forwarder.leader_changed)

    def _on_broken(self, why: str) -> None:
        """Stop the failed global core and give up regional leadership."""
        self.log.error("global_stopped", text=why)
        self.consensus.emit_event("consensus", "the global replica has stopped here; another agent must lead the region")
        self._stop_replica()
        host = self.consensus.host()
        if host is not None and host.leads:
            host.transfer(0, lambda reason, index: None)

    def _bootstrap(self) -> None:
        host, part = self.consensus.host(), self.part
        if host is None or part is None or not host.leads or host.applier.term != host.term or self.bootstrapping:
            return
        if self.config.adopt_groups and not part.me and (unprepared := self._unprepared_members(host.members)):
            self.bootstrap.why = f"waiting for {', '.join(unprepared)} to run in this region with consensus.hierarchy"
            return
        found_command = self.bootstrap.next_step(time.monotonic(), part, self.consensus.lifecycle.group_id, self.endpoints)
        if found_command is not None:
            self.bootstrapping = True
            self.log.info(
                "global_bootstrapping", group=f"{found_command.group:x}", regions=[peer.name for peer in found_command.members.peers]
            )
            host.submit(CallbackJob(encode_command(found_command), self._on_bootstrap_done))

    def _on_bootstrap_done(self, reason: str, outcome: Outcome | None) -> None:
        self.bootstrapping = False

    def _unprepared_members(self, members: Members) -> list[str]:
        """The regional members that may not know the global commands yet, and would stop at the first one."""
        others = [peer.name for peer in members.peers if peer.name != self.name]
        return sorted(name for name in others if self.directory.endpoint_of(self.group, name) is None)

    def _request_status(self) -> None:
        """Poll the representative for status. Agents without a replica poll less often, since there may be many."""
        now = time.monotonic()
        leader = self.consensus.leader_name() if self.replica is None and not self.is_alone else ""
        if leader and (not self.client_only or self.forwarder.in_flight or now - self.status_cache.request_started_at >= IDLE_POLL_S):
            self.send(leader, self.status_cache.request(now, self.reader.wanted_until > now))

    def _resize_history(self) -> None:
        """Apply the global leader's `history_size` through the log, so that replicas of any version trim at the same entry."""
        machine = self.machine
        if machine is None or not self.leads or self._resizing_history:
            return
        size, limit = min(self.consensus.config.history_size, LIMITS.history_bytes), machine.shared.limits.history_bytes

        def done(reason: str, outcome: Outcome | None) -> None:
            self._resizing_history = False

        if limit < size or min(limit, machine.kv.history.bytes) > size:
            self._resizing_history = True
            self.submit(encode_command(SetLimits({"history_bytes": size})), done, safe=True)

    def _mark(self) -> None:
        """As representative, commit periodic marks to bound the regional copy's staleness."""
        now = time.monotonic()
        wanted = now < max(self._wanted_until, self.reader.wanted_until)
        pause_s = SYNC_HEARTBEATS * self.config.timing.heartbeat * (1.0 if wanted else IDLE_SYNCS)
        if self.replica is None or self._marking or now - self._marked_at < pause_s - POLL_S / 2:
            return
        self._marking, self._marked_at = True, now

        def on_marked(reason: str, index: int) -> None:
            self._marking = False

        self.reader.mark(on_marked, 2.0 * self.config.timing.election)

    # -- regional group callbacks

    def _on_applied(self, index: int) -> None:
        if self.replica is not None and self.part is not None and self.part.me != self.replica.member:
            self._update_replica()  # the region left its global group, so the core is obsolete
        if self.replica is not None:
            self.replica.progress()
        elif (part := self.part) is not None:
            part.fresh.clear()  # only the regional leader reads outcomes, and each one keeps its entry in memory
        if self.replica is None:
            self._update_replica()
        applied = self.applied()
        if applied != self._applied:
            self._applied = applied
            self.reader.on_applied()
            for watcher in self.watchers:
                watcher(applied)

    # -- incoming messages

    def _on_message(self, source: str, payload: bytes) -> None:
        """Dispatch a message from another agent."""
        try:
            message = messages.decode(payload)
        except messages.UNREADABLE:
            self.stats.undecodable += 1
            return
        if isinstance(message, messages.Commands):
            self.forwarder.take(source, message.hops, message.items)
        elif isinstance(message, messages.Outcomes):
            self.forwarder.take_outcomes(message.items)
        elif isinstance(message, messages.AdminRequest | messages.AdminResponse):
            self.admin_commands.take(source, message)
        elif source.startswith("@"):
            self.region_transport.foreign_frames += 1  # the remaining types are valid only within a region
        elif isinstance(message, messages.RegionEnvelope):
            self._receive(message.sender, message.payload)
        elif isinstance(message, messages.StatusRequest):
            self.send(source, self.status_response(message))
        elif isinstance(message, messages.StatusResponse):
            self.on_status(message)
        elif isinstance(message, messages.Queries):
            for query in message.items:
                self.query_server.take_query(source, query)
        else:
            self.remote_reader.take_results(message.items)

    def _on_replica(self, region: str, frame: Frame) -> None:
        part = self.part
        if part is None or frame.to != part.me or self.region_of(frame.sender) != region:
            self.region_transport.foreign_frames += 1
        elif self.replica is not None:
            self._receive(frame.sender, frame.payload)
        else:
            leader = self.consensus.leader_name()
            if leader and self.send(leader, messages.RegionEnvelope(frame.sender, frame.payload)):
                self.stats.relayed_to_representative += 1
            else:
                self.stats.lost += 1

    def _receive(self, sender: int, payload: bytes) -> None:
        replica = self.replica
        if replica is None:
            self.stats.lost += 1
            return
        try:
            message = raft_wire.decode(payload)
        except ValueError:
            self.stats.undecodable += 1
            return
        replica.feed(Receive(sender, message))

    def _on_lost(self, region: str, peer: str) -> None:
        self.forwarder.lost(f">{region}")
        self.forwarder.lost(f"@{peer}")

    # -- status

    def status(self) -> GlobalStatus:
        """Return the body of `GET /consensus/regions`. `leader_region` is empty if no leader is known."""
        if self.client_only:
            self._on_endpoints()  # a client needs them for nothing else, so it does not poll
        now = time.monotonic()
        part, replica, last = self.part, self.replica, self.status_cache.last
        leader = replica.leader if replica is not None else self.status_cache.leader(now)
        cached = last if last is not None and self.status_cache.leader(now) else None
        term = replica.term if replica is not None else cached.term if cached is not None else part.hard.term if part is not None else 0
        commit = (
            replica.core.commit if replica is not None else cached.commit if cached is not None else part.applied if part is not None else 0
        )
        applied = self.applied()
        age_s = self.reader.age_s()
        region = self.region_of(leader) if leader else ""
        if not region and cached is not None:
            region = cached.region  # an agent without a replica has no member list
        rows = self._region_rows(leader)
        return {
            "group": self.group,
            "group_id": f"{part.group:x}" if part is not None and part.group else "",
            "region": self.region,
            "member": part.me if part is not None else 0,
            "role": next((row["role"] for row in rows if row["region"] == self.region), "absent"),
            "state": self._region_state(),
            "ready": bool(leader) and not self.consensus.off,
            "reason": self._reason(leader),
            "is_representative": self.consensus.name if replica is not None else self.consensus.leader_name(),
            "leader": leader,
            "leader_region": region,
            "term": term,
            "commit": commit,
            "applied": applied,
            "lag": max(commit - applied, 0),
            "staleness_s": None if age_s == inf else round(age_s, 3),
            "leaderless_s": round(self.without_s(), 3),
            "revision": part.machine.revision if part is not None else 0,
            "machine_time_ms": part.machine.time_ms if part is not None else 0,
            "in_flight": self.forwarder.in_flight,
            "address": join_address(*self.place) if self.place[1] else "",
            "regions": rows,
            "peers": self.region_transport.transport.peers(),
        }

    def status_response(self, request: messages.StatusRequest) -> messages.StatusResponse:
        """Respond to a status request."""
        replica, ticket = self.replica, request.ticket
        if request.wanted:
            self._wanted_until = time.monotonic() + WANTED_S
        if self.rivals:
            return messages.StatusResponse(ticket, acting=True, without_s=self.without_s())
        if replica is None:
            return messages.StatusResponse(ticket, acting=False)
        age_s = self.reader.age_s()
        fresh_s = age_s if age_s < inf else -1.0
        region = self.region_of(replica.leader) if replica.leader else ""
        commit = replica.core.commit
        return messages.StatusResponse(
            ticket,
            acting=True,
            term=replica.term,
            leader=replica.leader,
            without_s=replica.without_s(),
            commit=commit,
            index=replica.part.applied,
            fresh_s=fresh_s,
            region=region,
        )

    def on_status(self, message: messages.StatusResponse) -> None:
        """Handle the regional leader's status response."""
        requested_at = self.status_cache.on_status(message, time.monotonic())
        if requested_at is not None and message.acting and message.fresh_s >= 0.0 and self.part is not None:
            self.reader.prove(message.index, requested_at - message.fresh_s)

    def _on_global_changed(self, changed: Changed) -> None:
        name = self.region_of(changed.leader) if changed.leader else ""
        self.log.info("global_leader", region=name or "none", term=changed.term, role=changed.role, why=changed.why)
        self.consensus.emit_event(
            "consensus", f"region {name} leads globally in term {changed.term}" if name else "no region leads globally"
        )
        self._loop.call_soon(self.forwarder.leader_changed)

    # -- shutdown

    async def hand_over(self) -> None:
        """If this agent represents the leading region, transfer global leadership and wait at most `HAND_OVER_S`.

        Otherwise its successor would start as after a crash, and the other regions would wait out an election timeout.
        """
        replica = self.replica
        if replica is None or not replica.leads or len(replica.members.voters) < 2:
            return
        replica.transfer(0, lambda reason: None)
        end_at = time.monotonic() + HAND_OVER_S
        while replica.leads and time.monotonic() < end_at:  # noqa: ASYNC110 - what is waited for has no event
            await asyncio.sleep(0.02)

    async def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._stop_replica()
        self.forwarder.stop()
        self.reader.stop()
        self.remote_reader.stop()
        self.admin_commands.stop()
        await self.region_transport.transport.stop()
