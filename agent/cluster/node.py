"""The cluster node: starts membership and gossip, and executes their effects. It never blocks the data path."""

import asyncio
import time
import traceback
from collections.abc import Callable
from random import SystemRandom
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from agent.cluster.config import ClusterConfig
from agent.cluster.diagnostics import Diagnostics
from agent.cluster.discovery import Discovery, Source, parse_place
from agent.cluster.discovery.joiner import Joiner
from agent.cluster.discovery.sources import AddressFile, DnsHost, StaticSeeds
from agent.cluster.events import Event
from agent.cluster.frame import ANSWER, ASK, GOSSIP
from agent.cluster.gossip import io as gossip
from agent.cluster.gossip.core import GossipConfig, GossipCore
from agent.cluster.gossip.cross_region import format_origin, region_of
from agent.cluster.gossip.facts import CacheUse, EndpointReports, Health, Load
from agent.cluster.gossip.interfaces import LocalFacts, PurgeResult, ReportedLoad
from agent.cluster.gossip.invalidation import FENCE
from agent.cluster.gossip.messages import PACKET_BYTES, Invalidation
from agent.cluster.gossiper import Gossiper
from agent.cluster.identity import (
    WILDCARDS,
    address_bytes,
    advertised,
    decode_profile,
    encode_profile,
    own_profile,
    place_to_bind,
    version_objection,
)
from agent.cluster.key_rotation import KeyRotation
from agent.cluster.keys import Keys
from agent.cluster.local_health import MemoryTrimmer
from agent.cluster.packet_throttle import PacketThrottle
from agent.cluster.peers import Endpoints, Peers
from agent.cluster.publisher import Publisher
from agent.cluster.purges import Purges
from agent.cluster.rpc import Acting, MemberRpc
from agent.cluster.snapshot import Row, health_json, member_json, row
from agent.cluster.state import ClusterState
from agent.cluster.stats import ClusterStats
from agent.cluster.status import KeysChanged, NodeSnapshot, Wan
from agent.cluster.swim import io as swim
from agent.cluster.swim.config import PRESETS
from agent.cluster.swim.core import Swim
from agent.cluster.swim.envelope import Envelope
from agent.cluster.swim.io import Leave, UpdateMeta
from agent.cluster.swim.members import place_of
from agent.cluster.swim.messages import DEAD, NodeState
from agent.cluster.swim.serf import leave_intent
from agent.cluster.swim.wire import encoded_size
from agent.cluster.transport.driver import Driver
from agent.cluster.transport.sockets import SocketTransport
from agent.cluster.validate import errors_for_setting
from agent.cluster.wan_rpc import WanRpc, encode_json, not_known
from agent.core.host_port import Place
from agent.core.security import key_bytes
from agent.runtime.garbage_collection import trim_heap
from agent.runtime.log import Logger
from agent.runtime.ticks import next_tick
from agent.runtime.tls.mutual import MutualTls, TlsFiles

if TYPE_CHECKING:
    from agent.cluster.gateway import Gateway

SECOND_S: Final = 1.0
LEAVE_SLACK_S: Final = 0.5
BATCH_WINDOW_S: Final = 0.02
"""Window for batching notifications of new endpoints."""
DATAGRAM_BYTES: Final = 1400
MOVES: Final = frozenset({"join", "suspect", "refute", "fail", "leave"})
FRAME_BYTES_MAX: Final = 1024 * 1024
"""A larger frame would block the event loop too long. This fits the positions of 5,000 nodes and 10,000 streams, and 256 KiB of deltas."""
LOG_LEVELS: Final = {"join": "info", "leave": "info", "suspect": "info", "fail": "warning", "conflict": "warning"}
"""The member events that are logged, and their levels."""
INCARNATION_EPOCH: Final = 1_704_067_200
"""The initial incarnation is the seconds since 2024, so peers accept a restarted member at once. If its clock went back, it refutes."""


class ClusterNode(ClusterState):
    """This agent as a member of a cluster.

    Two cores do the work. The `Driver` runs SWIM, whose events and received frames reach `_on_member_effect`. That feeds the gossip core,
    whose effects `_on_gossip_effect` carries out: frames go back through the driver, and changed facts and invalidations go to the
    callbacks. Requests between members share those frames. `_poll` does the periodic work once a second.

    Created when `cluster` is configured. Set the callback attributes before `start`. Everything runs on the agent's event loop.
    """

    def __init__(self, config: ClusterConfig, name: str, region: str, zone: str, log: Logger, keys: Keys | None = None) -> None:
        super().__init__(config, name, region, zone, log, Peers(self._on_peers, _soon))
        self.on_endpoints: Callable[[Endpoints], None] = lambda endpoints: None
        """Called with live members' endpoints by service when they change, and immediately when a member fails or leaves."""
        self.on_invalidation: Callable[[Invalidation], None] = lambda invalidation: None
        self.passes_fences = False
        """Whether `on_invalidation` also receives fences."""
        self.on_mark_stale: Callable[[float, tuple[bytes, ...], bool], None] = lambda older_than, hosts, is_join: None
        """Revalidate entries requested from upstream before this `time.perf_counter` value, for the given hosts or, if none, for all."""
        self.on_region_missed: Callable[[], None] = lambda: None
        """Called after `on_mark_stale` if the lost invalidations were another region's."""
        self.on_endpoint_reports: Callable[[dict[str, dict[str, EndpointReports]]], None] = lambda judgements: None
        self.on_loads: Callable[[dict[str, ReportedLoad]], None] = lambda loads: None
        self.facts: Callable[[], LocalFacts] = LocalFacts
        """Called once a second and on `publish`."""
        self.cache_use: Callable[[], CacheUse | None] = lambda: None
        self.stats = ClusterStats(self)
        self.gateway: Gateway | None = None
        """Set before `start` if this agent is a gateway."""
        self.act: Callable[[str, tuple[str, ...]], Acting] = not_known
        """Handles the RPCs that are not about this member. A gateway sets it."""
        self.regions = WanRpc(self)
        self._configured_keys = keys
        self.diagnostics = Diagnostics(self)
        self.trimmer = MemoryTrimmer(trim_heap)
        self.since: dict[str, float] = {}
        """Monotonic time of each member's last state change."""
        self.left = asyncio.Event()
        """Set once our leave announcement has been sent."""
        self._profile = own_profile(region, zone, "", config.tags)
        self._load = Load()
        self._leaving = False
        self._has_joined = False
        self._tasks: list[asyncio.Task[None]] = []
        self.tls: MutualTls | None = None
        """Authenticates streams between members, if certificates are configured."""

    # -- lifecycle

    async def start(self) -> None:
        """Listen and start discovery.

        Raises OSError, prefixed with the setting, if the address is in use or keys or certificates cannot be read.
        """
        config, log = self.config, self.log
        rng = SystemRandom()
        with errors_for_setting("keyring_file"):
            self.keys = self._configured_keys or Keys(config)
        with errors_for_setting("tls"):
            tls = self.tls = self._tls()
        self.envelope = Envelope(config.name, self.keys.ring)
        self.throttle = PacketThrottle(SocketTransport(place_to_bind(config.bind), tls))
        with errors_for_setting("bind"):
            await self.throttle.listen()
        try:
            with errors_for_setting("advertise"):
                own = self._local_state()
        except OSError:
            await self.throttle.close()
            raise
        swim_config = PRESETS[config.preset]
        swim_config = replace(swim_config, packet_bytes=min(swim_config.packet_bytes, DATAGRAM_BYTES - self.envelope.overhead_bytes))
        now = time.monotonic()
        core = GossipCore(self.name, int(time.time() * 1000), GossipConfig(), rng, now)
        self.gossiper = Gossiper(core, self._on_gossip_effect, log)
        self.swim = Swim(swim_config, own, rng.random, now, encoded_size, self._push_pull_state, version_objection)
        self.driver = Driver(self.swim, self.throttle, self.envelope, self._on_member_effect, log)
        self.rpc = MemberRpc(self.name, self._send_rpc, self._act)
        self.key_rotation = KeyRotation(self, self.regions)
        self.publisher = Publisher(self.gossiper.order, lambda text: log.warning("cluster_gossip_refused", text=text))
        self.purges = Purges(self, self.regions)
        self.joiner = Joiner(self.driver.join, self.live_places, time.monotonic, rng.random)
        self.discovery = Discovery(_sources(config, self.name, place_of(own.address, own.port)), self.joiner.on_found, log, rng.random)
        self.since[self.name] = now
        await self.driver.start()
        self.gossiper.start()
        self.running = True
        loop = asyncio.get_running_loop()
        self._tasks = [loop.create_task(work) for work in (self.joiner.run(), self.discovery.run(), self._each_second())]
        if tls is not None:
            self._tasks.append(loop.create_task(tls.watch(log)))
        if self.gateway is not None:
            try:
                await self.gateway.start()
            except OSError:
                await self._end()
                raise

    def _tls(self) -> MutualTls | None:
        tls = self.config.tls
        return MutualTls(TlsFiles(tls.certificate, tls.key, tls.authorities), tls.trust_domain, tls.paths) if tls is not None else None

    def _local_state(self) -> NodeState:
        seeds = [parse_place(seed, 1)[0] for seed in self.config.seeds]
        towards = next((host for host in seeds if host.replace(".", "").isdecimal() or ":" in host), "")
        host, port = advertised(self.config.advertise, self.throttle.place, towards)
        incarnation = max(int(time.time()) - INCARNATION_EPOCH, 1)
        return NodeState(self.name, address_bytes(host), port, incarnation, 0, encode_profile(self._profile))

    async def leave(self) -> None:
        """Leave gracefully within the preset's timeout and stop gossiping. The rest of the agent keeps running."""
        if not self.running or self._leaving:
            return
        self._leaving = True
        wan_leave = asyncio.ensure_future(self.gateway.leave()) if self.gateway is not None else None
        self.driver.feed(leave_intent(self.name, int(time.time())))
        self.driver.feed(Leave())
        try:
            async with asyncio.timeout(PRESETS[self.config.preset].leave_timeout_s + LEAVE_SLACK_S):
                await self.left.wait()
        except TimeoutError:
            self.log.warning("cluster_leave_unconfirmed", text="other members may mark this agent as failed")
        if wan_leave is not None:
            await wan_leave
        await self._end()

    async def stop(self) -> None:
        """Leave, if that has not been done."""
        await self.leave()
        await self._end()

    async def _end(self) -> None:
        if not self.running:
            return
        self.running = False
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        self.gossiper.stop()
        self.rpc.stop()
        await self.driver.stop()
        if self.gateway is not None:
            await self.gateway.stop()
        for name in list(self.peers.live):
            self.peers.on_peer_lost(name)

    # -- queries

    def members(self) -> list[Row]:
        """Return all known members, this one first."""
        now = time.monotonic()
        return [row(node, now - self.since.get(node.name, now), self.swim.rtt_s(node.name)) for node in self.swim.members()]

    def has_joined(self) -> bool:
        """Whether this agent has learned which members and regions were there when it started, or that it is alone."""
        if not self._has_joined and self.running and self.knows_members():
            self._has_joined = True
            self.regions.poll()
        return self._has_joined or self._leaving

    def has_failed(self, name: str) -> bool:
        """Whether a member has crashed or is cut off, and has been neither removed nor forgotten."""
        member = self.swim.member(name) if self.running else None
        return member is not None and member.state == DEAD

    def refusal(self) -> str:
        """Why a member, or on a gateway another region's gateway, was recently refused. Otherwise empty."""
        wan = self.gateway.wan if self.gateway is not None else None
        return self.diagnostics.refusal(time.monotonic()) or (wan.refusal() if wan is not None else "")

    def _problem(self) -> str:
        """The membership problem that the status shows. On a gateway, it may be one among the regions' gateways."""
        if not self.running:
            return "this agent has left the cluster and no longer receives updates"
        wan = self.gateway.wan if self.gateway is not None else None
        if self.diagnostics.trouble or wan is None or not wan.diagnostics.trouble:
            return self.diagnostics.trouble
        return f"cluster.wan: {wan.diagnostics.trouble}"

    def snapshot(self) -> NodeSnapshot:
        """Return the cluster status for the admin API."""
        rows = self.members()
        own = next(each for each in rows if each.name == self.name)
        health = self.facts_of(self.name).get("health")
        return {
            "self": {
                "name": own.name,
                "address": own.address,
                "region": own.region,
                "zone": own.zone,
                "cluster": self.config.name,
                "preset": self.config.preset,
                "incarnation": own.incarnation,
                "encrypted": self.keys.ring is not None,
                "health_score": self.swim.health,
                "health": health_json(health if isinstance(health, Health) else Health()),
                "problem": self._problem(),
            },
            "members": [member_json(each, self.facts_of(each.name)) for each in sorted(rows, key=lambda each: each.name)],
            "keys": self.keys.fingerprints(),
            "gossip": self.stats.gossip(),
            "invalidations": self.stats.invalidations(),
            "wan": self.gateway.snapshot() if self.gateway is not None else None,
        }

    async def wan(self) -> Wan:
        """Return the other regions and all gateways."""
        return await self.regions.status_json()

    def subscribe(self, watcher: Callable[[Event], None]) -> Callable[[], None]:
        """Call `watcher`, which must not block, with each event. Return a function that unsubscribes."""
        return self.events.subscribe(watcher)

    # -- publishing

    def publish(self) -> None:
        """Collect `facts` now and publish the changes. Urgent ones are sent immediately."""
        if self.running and not self._leaving:
            facts = self.facts()
            self._load = facts.load
            self.publisher.publish_facts(facts, time.monotonic(), self.swim.live_count)
            if self.gateway is not None:
                self.gateway.on_own(facts.endpoints)

    def advertised_place(self, advertise: str, bound: Place) -> Place:
        """Return where other members reach a listener of this agent. One on a wildcard address is at the host that gossip uses."""
        if not advertise and bound[0] in WILDCARDS and (member := self.swim.member(self.name)) is not None:
            return place_of(member.address, member.port)[0], bound[1]
        return advertised(advertise, bound)

    def admin_at(self, address: str) -> None:
        """Advertise the admin API's address."""
        self._profile = replace(self._profile, admin=address[:64])
        self._update_meta()

    def reconfigure(self, config: ClusterConfig) -> None:
        """Apply the reloadable settings: keys and tags."""
        before, self.config = self.config, config
        if config.keys != before.keys and self.keys.take(tuple(key_bytes(key) for key in config.keys)):
            self.note_keys("the configuration")
        if config.tags != before.tags:
            self._profile = replace(self._profile, tags=config.tags)
            self._update_meta()

    def _update_meta(self) -> None:
        if self.running and not self._leaving:
            self.driver.feed(UpdateMeta(encode_profile(self._profile)))

    def invalidate(self, kind: str, host: bytes, value: bytes, soft: bool) -> str:
        """Broadcast an invalidation that was already applied locally, without waiting.

        Return the context for a later purge's `after`. Raises ValueError if the invalidation is invalid or too large.
        """
        return self.purges.issue(kind, host, value, soft) if self.running else ""

    async def invalidate_and_wait(self, kind: str, host: bytes, value: bytes, soft: bool, wait_s: float, after: str = "") -> PurgeResult:
        """Like `invalidate`, but wait for acknowledgements. Also raises ValueError for a malformed `after`."""
        if not self.running:
            return PurgeResult(1, 1)
        return await self.purges.issue_and_wait(kind, host, value, soft, wait_s, after)

    def region_round_trips(self) -> dict[str, float]:
        """Return the seconds of round trip between the nearest gateways, for each reachable region."""
        return self.regions.round_trips()

    # -- RPCs

    async def change_keys(self, operation: str, key: str = "", *, force: bool = False) -> KeysChanged:
        """Run list, install, use or remove on every member. Raises ValueError, whose message never contains the key."""
        return await self.key_rotation.execute(operation, key, force=force)

    def _act(self, method: str, arguments: tuple[str, ...]) -> tuple[str, ...] | Acting:
        if method == "echo":
            return ()
        if method == "keys":
            return self.key_rotation.run_locally(*arguments[:2])
        if method == "load":
            return (encode_json(self._load),)
        return self.act(method, arguments)

    # -- effects of the membership and gossip cores

    def _push_pull_state(self) -> bytes:
        """Our part of a push/pull."""
        return self.stamps.close(GOSSIP, self.gossiper.core.push_pull(time.monotonic()))

    def _send_rpc(self, name: str, data: bytes, *, is_response: bool) -> None:
        """Send an RPC request or response, as a packet if it fits."""
        frame = self.stamps.close(ANSWER if is_response else ASK, data)
        self.driver.feed(swim.SendUser(name, frame, reliable=len(frame) > PACKET_BYTES))

    def _on_gossip_effect(self, effect: gossip.Effect) -> None:
        """Carry out one effect of the gossip core."""
        driver, stamps = self.driver, self.stamps
        if isinstance(effect, gossip.SendPacket):
            frame = stamps.close(GOSSIP, effect.payload)
            for name in effect.to:
                driver.feed(swim.SendUser(name, frame))
        elif isinstance(effect, gossip.Broadcast):
            driver.feed(swim.Broadcast(stamps.close(GOSSIP, effect.payload)))
        elif isinstance(effect, gossip.SendStream):
            driver.feed(swim.SendUser(effect.to, stamps.close(GOSSIP, effect.payload), reliable=True))
        elif isinstance(effect, gossip.Changed):
            self.peers.changed(effect.node, effect.key, effect.value, time.monotonic())
        elif isinstance(effect, gossip.NodeForgotten):
            self.peers.forgot(effect.node)
        elif isinstance(effect, gossip.Apply):
            self.take_invalidation(effect.invalidation)
        elif isinstance(effect, gossip.MarkStale):
            self.stats.marked_stale += 1
            self.log.info("cluster_marked_stale", origin=format_origin(effect.origin), reason=format_origin(effect.reason))
            self.on_mark_stale(effect.older_than + time.perf_counter() - time.monotonic(), effect.hosts, effect.is_join)
            if region_of(effect.origin):
                self.on_region_missed()
        elif isinstance(effect, gossip.PurgeAnswer):
            self.purges.on_answer(effect)

    def _on_member_effect(self, effect: swim.Effect) -> None:
        """Handle a membership effect other than network I/O."""
        if isinstance(effect, swim.Deliver):
            self._deliver(f"{effect.source[0]}:{effect.source[1]}", effect.payload)
        elif isinstance(effect, swim.MemberEvent):
            self._on_event(effect)
        elif isinstance(effect, swim.MergeState):
            kind, body = self._decode_frame("a push/pull", effect.payload)
            if kind == GOSSIP:
                self.gossiper.feed(gossip.PushPullIn(body, effect.join and effect.asked))
        elif isinstance(effect, swim.JoinEnded):
            self.joiner.on_ended(effect)

    def _deliver(self, source: str, payload: bytes) -> None:
        kind, body = self._decode_frame(source, payload)
        if kind == GOSSIP:
            self.gossiper.feed(gossip.Received(body))
        elif kind == ASK:
            self.rpc.on_request(body, self.stamps.wall_ms())
        elif kind == ANSWER:
            self.rpc.on_answer(body)

    def _decode_frame(self, source: str, payload: bytes) -> tuple[int, bytes]:
        """Return (kind, body). A malformed, oversized or unknown frame is counted and gets kind -1."""
        if len(payload) <= FRAME_BYTES_MAX:
            try:
                kind, body = self.stamps.open(payload, source)
            except ValueError:
                kind, body = -1, b""
            if kind in (GOSSIP, ASK, ANSWER):
                return kind, body
        self.stats.bad_frames += 1
        return -1, b""

    def _on_event(self, event: swim.MemberEvent) -> None:
        name, kind = event.member.name, event.kind
        if kind == "refuse":
            self.diagnostics.on_refusal(event.detail, time.monotonic())
            return
        if kind in MOVES:
            self.since[name] = time.monotonic()
        if name == self.name:
            if kind == "leave":
                self.left.set()
            elif kind == "conflict":
                self.diagnostics.on_claim(place_of(event.member.address, event.member.port), time.monotonic())
        elif kind in ("join", "update", "refute"):
            profile = decode_profile(event.member.meta)
            if profile.gossip:
                self.peers.up(name, profile)
                self.gossiper.feed(gossip.MemberUp(name))
            elif name in self.peers.live:  # another program has taken the name
                self._remove_member(name)
        elif kind in ("fail", "leave", "reap"):
            self._remove_member(name)
            if kind == "reap":
                self.since.pop(name, None)
        level = LOG_LEVELS.get(kind)
        if level is not None:
            self.log.write(level, f"member_{kind}", member=name, detail=event.detail)
        self.events.emit(kind, name, event.detail)

    def _remove_member(self, name: str) -> None:
        """Remove a member, taking its endpoints out of use first."""
        self.peers.on_peer_lost(name)
        self.gossiper.feed(gossip.MemberGone(name))

    # -- each second

    async def _each_second(self) -> None:
        while True:
            await next_tick(SECOND_S)
            for work in (self._poll, self.publish, self._update_data_path):
                try:
                    work()
                except Exception:
                    self.stats.faults += 1
                    self.log.error("cluster_fault", where=work.__name__, text=traceback.format_exc(limit=-4))

    def _poll(self) -> None:
        now = time.monotonic()
        self.stamps.next_second()
        self.swim.note_local_health(self.local_health.poll(now, self.swim.counters.lag_s))
        if self.keys.refresh():
            self.note_keys(self.keys.path)
        self.publisher.publish_round_trips({name: self.swim.rtt_s(name) for name in self.peers.live}, self.peers.place_of, now)
        self.publisher.publish_cache(self.cache_use(), now, self.swim.live_count)
        if self.gateway is not None:
            self.gateway.poll(now)
        self.regions.poll()
        self.has_joined()  # before later changes can put it in doubt
        self.diagnostics.poll(now)
        self.trimmer.poll(self.swim.live_count, self.swim.queued[0])

    def _update_data_path(self) -> None:
        self.on_endpoint_reports(self.peers.judgements())
        self.on_loads(self.peers.loads(time.monotonic()))

    # -- component callbacks

    def notify_endpoints(self) -> None:
        """Report the current endpoints, including other regions', to `on_endpoints`."""
        endpoints = self.peers.endpoints
        self.on_endpoints(dict(endpoints) if self.gateway is None else self.gateway.with_remote(endpoints))

    def take_invalidation(self, invalidation: Invalidation) -> None:
        """Apply an invalidation issued by another agent."""
        if invalidation.kind != FENCE or self.passes_fences:
            self.on_invalidation(invalidation)
        if self.gateway is not None:
            self.gateway.on_lan_invalidation(invalidation)

    def _on_peers(self, endpoints: Endpoints) -> None:
        self.notify_endpoints()
        if self.gateway is not None:
            self.gateway.export()


def _sources(config: ClusterConfig, name: str, own: Place) -> list[Source]:
    """Build the configured discovery sources, importing only those in use. `own` is the address to announce over mDNS."""
    discovery = config.discovery
    found: list[Source] = []
    if config.seeds:
        found.append(StaticSeeds(config.seeds, discovery.port))
    found.extend(DnsHost(host, discovery.port) for host in discovery.dns)
    if discovery.file:
        found.append(AddressFile(discovery.file, discovery.port))
    if discovery.srv:
        from agent.cluster.discovery.srv import DnsSrv

        found.extend(DnsSrv(service) for service in discovery.srv)
    if discovery.mdns:
        from agent.cluster.discovery.mdns import Mdns

        found.append(Mdns(config.name, name, own if ":" not in own[0] else None))
    return found


def _soon(callback: Callable[[], None]) -> None:
    asyncio.get_running_loop().call_later(BATCH_WINDOW_S, callback)
