"""Simulates the global group and the regional leaders that host its replicas.

world = World(Engine(seed), factory, global_factory, regions=3)
world.start()
world.engine.run(5.0)
world.cut_off(2)                       # isolate region 2
world.regions[2].crash(host, power=True)
"""

from collections.abc import Callable
from math import inf
from random import Random
from typing import Any

from agent.consensus.hierarchy.core.commands import BootstrapGlobal
from agent.consensus.hierarchy.core.representative import ActingEffect, CommandApplied, Representative, ToRegion
from agent.consensus.machine.envelope import TICK, encode_command, seal
from agent.consensus.machine.outcome import Outcome
from agent.consensus.replica.io import Changed, Input, Propose, Receive, Refused, Wake
from agent.consensus.replica.log import Entry, Members, Peer, Recovered
from tests.simulators.consensus.driver import Factory
from tests.simulators.consensus.host import Host, Reply, Response
from tests.simulators.consensus.machine import Command, Query, fetch, fetched, read
from tests.simulators.consensus.oracle import Oracle
from tests.simulators.consensus.regions import GlobalOracle, Region, RegionReplica, part_of
from tests.simulators.consensus.service import STALE
from tests.simulators.consensus.settings import Settings
from tests.simulators.consensus.watch import Watcher
from tests.simulators.engine import Engine
from tests.simulators.network import Network, NetworkConfig

RETRY_S = 0.02
"""Delay before retrying a command that the regional group refused."""
SYNC_S = 0.25
"""How often a region's representative refreshes the regional copy."""
HOPS_MAX = 3
ROUNDING_S = 1e-7
WAKE = Wake()


class World(Watcher):
    """Several simulated regions, and the global group that their leaders form.

    It watches each region's hosts. A leader that has applied an entry of its own term gets a `RegionReplica`, until it crashes or is
    deposed. The world feeds that replica its timers and messages, sends its messages over the network between regions, and proposes what it
    must persist to the regional group.
    """

    acting = Representative
    hops = HOPS_MAX
    """Starting at the limit prevents forwarding of persistence commands. A mutant lowers it."""

    def __init__(
        self,
        engine: Engine,
        factory: Factory,
        global_factory: Factory,
        regions: int = 3,
        settings: Settings = Settings(),  # noqa: B008 - frozen
        across_s: float = 0.02,
        loss: float = 0.0,
    ) -> None:
        self.engine = engine
        self.global_factory = global_factory
        self.oracle = GlobalOracle(engine, regions)
        self.across = Network(NetworkConfig(across_s=across_s, loss=loss), [(i, 0) for i in range(regions)], engine.random)
        self.regions = [Region(i, self.oracle, engine, factory, settings) for i in range(regions)]
        self.oracles = [Oracle(region) for region in self.regions]
        self.hosts = [host for region in self.regions for host in region.hosts]
        self.home = {id(host): region for region in self.regions for host in region.hosts}
        self.seats: dict[int, RegionReplica] = {}
        self.acting_changes = 0
        self.global_snapshots = 0
        self.service = GlobalService(self)
        self.members = Members(
            voters=tuple(range(1, regions + 1)), peers=tuple(Peer(i, f"region-{i}", "", f"region-{i}") for i in range(1, regions + 1))
        )
        for region, oracle in zip(self.regions, self.oracles, strict=True):
            region.watch(oracle)
            region.watch(self)

    def start(self) -> None:
        for region in self.regions:
            region.start()
            self._bootstrap(region)

    def _bootstrap(self, region: Region) -> None:
        """Act as the operator: assign the region its global member ID, retrying until it is applied."""
        leader = region.leader()
        if leader is None or not part_of(leader).me:
            command = Command(0, 0, 0, encode_command(BootstrapGlobal(region.number + 1, self.members)))
            if leader is not None:
                region.service.propose(leader, command, _ignore)
            self.engine.after(0.2, self._bootstrap, region)

    def later(self, host: Host, seconds: float, call: Callable[..., None], *args: Any) -> None:
        self.home[id(host)].later(host, seconds, call, *args)

    def now(self, host: Host) -> float:
        return max(self.home[id(host)].local_now(host), host.last_now)

    def cut_off(self, number: int) -> None:
        """Partition a region from all others in both directions."""
        self.across.partition([[number], [region.number for region in self.regions if region.number != number]])

    # -- region representatives

    def replica_of(self, host: Host) -> RegionReplica | None:
        replica = self.seats.get(id(host))
        return replica if replica is not None and replica.life == host.life and host.up else None

    def crashed(self, host: Host, power: bool) -> None:
        self.seats.pop(id(host), None)

    def changed(self, host: Host, effect: Changed) -> None:
        replica = self.seats.get(id(host))
        if replica is not None and (effect.role != "leader" or effect.term != replica.term):
            del self.seats[id(host)]

    def applied(self, host: Host, entry: Entry, value: object) -> None:
        """A leader becomes the representative after applying an entry of its own term: it then has all its predecessors persisted."""
        if host.role == "leader" and entry.term == host.term and id(host) not in self.seats:
            if part_of(host).me:
                self.begin(host)

    def recovered(self, host: Host) -> Recovered:
        """Return the state from which the global member resumes."""
        return part_of(host).recovered()

    def begin(self, host: Host) -> None:
        """Make this host its region's representative."""
        part = part_of(host)
        core = self.global_factory(part.me, Random(self.engine.random.random()), self.recovered(host), self.now(host))
        replica = self.seats[id(host)] = RegionReplica(self.acting(part, host.term, core), host.life, host.term)
        self.acting_changes += 1
        self.later(host, 0.0, self._sync, host, replica)

    def stepped(self, host: Host) -> None:
        replica = self.replica_of(host)
        if replica is not None:
            self.global_snapshots += part_of(host).installed is not None
            self._apply_effects(host, replica, replica.acting.progress(self.now(host)))

    # -- driving a representative

    def feed(self, host: Host, event: Input) -> None:
        replica = self.replica_of(host)
        if replica is not None:
            self._apply_effects(host, replica, replica.acting.step(self.now(host), event))

    def _apply_effects(self, host: Host, replica: RegionReplica, effects: tuple[ActingEffect, ...]) -> None:
        for effect in effects:
            if isinstance(effect, ToRegion):
                self._send(host, effect)
            elif isinstance(effect, CommandApplied):
                reply = replica.tickets.pop(effect.ticket, None)
                if reply is not None:
                    reply(Response("ok", effect.outcome, effect.index) if effect.outcome is not None else Response("lost"))
            elif isinstance(effect, Refused):
                reply = replica.tickets.pop(effect.ticket, None)
                if reply is not None:
                    reply(Response(effect.reason))
            elif isinstance(effect, Changed):
                self._on_changed(host, replica, effect)
        self._offer(host, replica)
        self._schedule(host, replica)

    def _on_changed(self, host: Host, replica: RegionReplica, effect: Changed) -> None:
        region = self.home[id(host)]
        region.note(f"{host.name}, for region {region.number + 1}: {effect.role} in global term {effect.term} {effect.why}")
        if effect.role == "leader":
            self.oracle.leads(region.number, effect.term)
            replica.lead_since, replica.lead_time_ms = self.now(host), part_of(host).machine.time_ms

    def _offer(self, host: Host, replica: RegionReplica) -> None:
        wanted = replica.acting.wanted()
        if wanted is not None:
            self.later(host, 0.0, self._propose(host, replica, wanted))

    def _propose(self, host: Host, replica: RegionReplica, wanted: bytes) -> Callable[[], None]:
        """Propose to the regional group without forwarding, so a deposed leader's command cannot enter through its successor."""
        region = self.home[id(host)]

        def on_response(answer: Response) -> None:
            if answer.status != "ok":
                self.later(host, RETRY_S, go)

        def go() -> None:
            if self.replica_of(host) is replica:
                region.service.propose(host, Command(0, 0, 0, wanted), on_response, self.hops)

        return go

    def _schedule(self, host: Host, replica: RegionReplica) -> None:
        due = (replica.acting.core.next_wake() - host.clock_offset) / host.clock_rate
        if due < replica.wake_at:
            replica.wake_at = due
            self.engine.at(due, self._on_wake, host, replica, due)

    def _on_wake(self, host: Host, replica: RegionReplica, due: float) -> None:
        if self.replica_of(host) is not replica or due != replica.wake_at:
            return
        replica.wake_at = inf
        if host.paused:
            self.later(host, 0.0, self.feed, host, WAKE)
        elif replica.acting.core.next_wake() <= self.now(host) + ROUNDING_S:
            host.last_now = max(host.last_now, replica.acting.core.next_wake())
            self._apply_effects(host, replica, replica.acting.step(max(self.now(host), replica.acting.core.next_wake()), WAKE))
        else:
            self._schedule(host, replica)

    # -- between regions

    def _send(self, host: Host, effect: ToRegion) -> None:
        source = self.home[id(host)].number
        sender = part_of(host).me
        for delay_s in self.across.delays(source, effect.region - 1):
            self.engine.after(delay_s, self._arrive, effect.region - 1, sender, effect.message)

    def _arrive(self, number: int, sender: int, message: object) -> None:
        """Deliver a message to a random node of the region."""
        region = self.regions[number]
        host = region.hosts[self.engine.random.randrange(len(region.hosts))]
        region.later(host, 0.0, self._relay, region, host, sender, message)

    def _relay(self, region: Region, host: Host, sender: int, message: object) -> None:
        if self.replica_of(host) is not None:
            self.feed(host, Receive(sender, message))
            return
        target = region.by_peer.get(host.core.leader) if host.core is not None else None
        if target is not None and target is not host:
            for delay_s in region.network.delays(host.index, target.index):
                region.later(target, delay_s, self.feed, target, Receive(sender, message))

    # -- freshness

    def _sync(self, host: Host, replica: RegionReplica) -> None:
        """Propose a no-op to confirm that the regional copy is fresh."""
        if self.replica_of(host) is not replica:
            return
        sent_at = self.now(host)

        def on_response(answer: Response) -> None:
            if answer.status == "ok" and self.replica_of(host) is replica:
                replica.acting.note_fresh(sent_at, answer.index)

        self.service.propose(host, Command(0, 0, 0, TICK), on_response)
        self.later(host, SYNC_S, self._sync, host, replica)


class GlobalService:
    """Global commands and reads, through any node of any region."""

    def __init__(self, world: World) -> None:
        self._world = world

    def propose(self, host: Host, command: Command, reply: Reply, hops: int = 0) -> None:
        world = self._world
        replica = world.replica_of(host)
        if replica is not None and replica.acting.leads:
            replica.ticket += 1
            replica.tickets[replica.ticket] = reply
            time_ms = replica.lead_time_ms + int((world.now(host) - replica.lead_since) * 1000.0)
            data = seal(time_ms, command.session, command.request, command.acked, command.data)
            world.feed(host, Propose(((replica.ticket, data),)))
        elif hops < HOPS_MAX:
            self._forward(host, replica, command, reply, hops + 1)
        else:
            reply(Response("no_leader"))

    def _forward(self, host: Host, replica: RegionReplica | None, command: Command, reply: Reply, hops: int) -> None:
        """Forward to the regional leader, and from there to the leading region."""
        world = self._world
        region = world.home[id(host)]
        if replica is None:
            target = region.by_peer.get(host.core.leader) if host.core is not None else None
            there, network, here, far = region, region.network, host.index, target.index if target is not None else 0
        else:
            leading = replica.acting.core.leader
            there = world.regions[leading - 1] if leading else region
            target = there.hosts[world.engine.random.randrange(len(there.hosts))] if leading else None
            network, here, far = world.across, region.number, there.number
        if target is None or target is host:
            reply(Response("no_leader"))
            return

        def answer(result: Response) -> None:
            for delay_s in network.delays(far, here)[:1]:
                region.later(host, delay_s, reply, result)

        for delay_s in network.delays(here, far)[:1]:
            there.later(target, delay_s, self.propose, target, command, answer, hops)

    def read(self, host: Host, query: Query, consistency: str, reply: Reply, staleness_s: float) -> None:
        """Serve a stale read from the regional copy if it is fresh enough. Other reads go through the log."""
        world = self._world
        replica = world.replica_of(host)
        if consistency == STALE and replica is not None:
            if replica.acting.staleness(world.now(host)) <= staleness_s:
                part = part_of(host)
                reply(Response("ok", read(part.machine, query), part.applied))
            else:
                reply(Response("stale"))
            return

        def fetched_it(answer: Response) -> None:
            outcome = answer.value
            reply(Response("ok", fetched(query, outcome), answer.index) if isinstance(outcome, Outcome) else answer)

        self.propose(host, Command(0, 0, 0, fetch(query)), fetched_it)


def _ignore(_answer: Response) -> None:
    """Discard the response; the caller polls for the result."""
