"""Injects random faults, drawn from a random subset of fault types for each run.

Subsets find more bugs than enabling everything (Groce et al., Swarm Testing, 2012): a crash can hide what a slow disk alone would
reveal.
"""

from collections.abc import Callable
from random import Random

from agent.consensus.replica.io import Change, Transfer
from agent.consensus.replica.log import Members
from tests.simulators.consensus.host import Host, Response, Waiter
from tests.simulators.consensus.swarm import ConsensusSwarm

FEATURES = (
    "kill",
    "power",
    "leader_crash",
    "pause",
    "freeze",
    "partition",
    "isolate",
    "one_way",
    "partial",
    "loss",
    "disorder",
    "slow_disk",
    "full_disk",
    "clocks",
    "transfer",
    "members",
    "wipe",
    "snapshots",
)
"""Fault types. loss drops packets; disorder duplicates and reorders them; partial separates one pair of hosts; isolate cuts the leader off
from some or all; freeze pauses the leader and isolates it on resuming; wipe replaces a disk. loss, disorder and (frequent) snapshots apply
from the start of a run; the others are transient.
"""
FROM_THE_START = ("loss", "disorder", "snapshots")
OPERATOR_S = 0.25


def draw_features(random: Random) -> tuple[str, ...]:
    """Select each fault type with probability 0.4."""
    return tuple(feature for feature in FEATURES if random.random() < 0.4)


class Nemesis:
    """Injects a fault every `mean_s` on average, until `heal`."""

    def __init__(
        self, swarm: ConsensusSwarm, features: tuple[str, ...], random: Random, target: int, clock_spread: float, mean_s: float = 0.25
    ) -> None:
        self.swarm = swarm
        self.clock_spread = clock_spread
        self.features = tuple(feature for feature in features if feature not in FROM_THE_START)
        self.random = random
        self.mean_s = mean_s
        self.healed = False
        self.target = target
        """Desired number of voters."""
        self.wanted: tuple[int, ...] = ()
        """Hosts that should be voters. Empty keeps the current ones."""
        self.counts: dict[str, int] = {}
        self._acts: dict[str, Callable[[], None]] = {name: getattr(self, f"_{name}") for name in FEATURES if name not in FROM_THE_START}
        if self.features:
            swarm.engine.after(random.expovariate(1.0 / mean_s), self._act)
        swarm.engine.after(OPERATOR_S, self._operate)

    def _act(self) -> None:
        if self.healed:
            return
        feature = self.features[self.random.randrange(len(self.features))]
        self.counts[feature] = self.counts.get(feature, 0) + 1
        self.swarm.engine.mark_text(feature)
        self.swarm.note(f"nemesis: {feature}")
        self._acts[feature]()
        self.swarm.engine.after(self.random.expovariate(1.0 / self.mean_s), self._act)

    def _duration_s(self) -> float:
        return 0.05 + self.random.expovariate(1.0 / 0.6)

    def _until(self, undo: Callable[..., None], *args: object) -> None:
        self.swarm.engine.after(self._duration_s(), undo, *args)

    def _one(self) -> Host:
        hosts = self.swarm.hosts
        return hosts[self.random.randrange(len(hosts))]

    # -- processes and machines

    def crash(self, host: Host, power: bool) -> None:
        """Crash a host and schedule its restart."""
        if host.up:
            self.swarm.crash(host, power=power)
            self._until(self._restart, host, host.life)

    def _restart(self, host: Host, life: int) -> None:
        if not host.up and host.life == life:
            self.swarm.restart(host)

    def _kill(self) -> None:
        self.crash(self._one(), power=False)

    def _power(self) -> None:
        if self.random.random() < 0.2:
            # A rack-wide power loss.
            for host in self.swarm.hosts:
                self.crash(host, power=True)
        else:
            self.crash(self._one(), power=True)

    def _leader_crash(self) -> None:
        leader = self.swarm.leader()
        if leader is not None:
            self.crash(leader, self.random.random() < 0.5)

    def _pause(self) -> None:
        host = (self.swarm.leader() if self.random.random() < 0.5 else None) or self._one()
        if host.up and not host.paused:
            self.swarm.pause(host)
            self._until(self._resume, host)

    def _resume(self, host: Host) -> None:
        self.swarm.resume(host)

    # -- the network

    def _partition(self) -> None:
        self._cut(one_way=False)

    def _one_way(self) -> None:
        self._cut(one_way=True)

    def _cut(self, *, one_way: bool) -> None:
        order = self.random.sample(range(len(self.swarm.hosts)), len(self.swarm.hosts))
        border = 1 + self.random.randrange(max(1, len(order) - 1))
        self.swarm.network.heal()
        self.swarm.network.partition([order[:border], order[border:]], one_way=one_way)
        self._until(self.swarm.network.heal)

    def _isolate(self) -> None:
        leader = self.swarm.leader()
        if leader is not None:
            self._cut_off(leader, 1.0 if self.random.random() < 0.6 else 0.6)
            self._until(self.swarm.network.heal)

    def _cut_off(self, host: Host, share: float) -> None:
        for other in self.swarm.hosts:
            for source, target in ((host, other), (other, host)):
                if source is not target and self.random.random() < share:
                    self.swarm.network.cut(source.index, target.index)

    def _freeze(self) -> None:
        leader = self.swarm.leader()
        if leader is not None and not leader.paused:
            self._cut_off(leader, 1.0)
            self.swarm.pause(leader)
            wakes = self._duration_s()
            self.swarm.engine.after(wakes, self._resume, leader)
            self.swarm.engine.after(wakes + self._duration_s(), self.swarm.network.heal)

    def _partial(self) -> None:
        one, other = self.random.sample(range(len(self.swarm.hosts)), 2)
        self.swarm.network.cut(one, other)
        self.swarm.network.cut(other, one)
        self._until(self.swarm.network.heal)

    # -- disks and clocks

    def _slow_disk(self) -> None:
        host = self._one()
        host.disk_factor = 10.0 ** self.random.uniform(0.5, 2.7)
        self._until(setattr, host, "disk_factor", 1.0)

    def _full_disk(self) -> None:
        host = self._one()
        host.store.full = True
        self._until(self._free_disk, host)

    def _free_disk(self, host: Host) -> None:
        host.store.full = False

    def _clocks(self) -> None:
        self.swarm.skew(self._one(), 1.0 + self.random.uniform(-self.clock_spread, self.clock_spread))

    # -- members

    def _transfer(self) -> None:
        leader = self.swarm.leader()
        if leader is not None and not leader.paused:
            to = self._one().peer if self.random.random() < 0.7 else 0
            self.swarm.feed(leader, Transfer(leader.next_ticket(Waiter(_ignore)), to))

    def _members(self) -> None:
        hosts = self.swarm.hosts
        count = min(len(hosts), max(1, self.target + self.random.choice((-1, 0, 0, 1))))
        self.wanted = tuple(self.random.sample(range(len(hosts)), count))

    def _wipe(self) -> None:
        leader = self.swarm.leader()
        if leader is None or not self._may_lose_one(leader):
            return
        host = self._one()
        # Cancel any planned membership change, which might rely on this host.
        self.wanted = ()
        self.swarm.wipe(host)
        self._until(self._restart, host, host.life)

    def _may_lose_one(self, leader: Host) -> bool:
        """Whether a disk can be wiped safely: enough voters, none lost already, and no membership change in progress."""
        members = leader.members
        if len(members.voters) < 3 or members.outgoing or members.target or self.lost_voters(leader):
            return False
        return all(host.members == members for host in self.swarm.hosts if host.peer in members.voters)

    def lost_voters(self, leader: Host) -> tuple[int, ...]:
        """Return the voters whose disks were wiped."""
        return tuple(peer for peer in leader.members.voters if peer not in self.swarm.by_peer)

    def _operate(self) -> None:
        """Act as the operator: move the membership towards the target and replace lost voters."""
        self.swarm.engine.after(OPERATOR_S, self._operate)
        leader = self.swarm.leader()
        if leader is None or leader.paused or leader.members.outgoing:
            return
        wanted = self._wanted(leader)
        if wanted is not None:
            self.swarm.feed(leader, Change(leader.next_ticket(Waiter(_ignore)), wanted))

    def _wanted(self, leader: Host) -> Members | None:
        swarm, members = self.swarm, leader.members
        hosts = [swarm.hosts[i] for i in self.wanted]
        if not hosts:
            if not self.lost_voters(leader):
                return None
            hosts = [swarm.by_peer[peer] for peer in members.voters if peer in swarm.by_peer]
            others = [host for host in swarm.hosts if host not in hosts and host.up]
            hosts += self.random.sample(others, min(len(others), max(0, self.target - len(hosts))))
        voters = tuple(sorted(host.peer for host in hosts))
        if voters == members.voters:
            return None
        return Members(voters=voters, peers=tuple(sorted((swarm.peer_of(host) for host in hosts), key=lambda peer: peer.id)))

    # -- recovery

    def heal(self) -> None:
        """End all faults. The group must now recover."""
        self.healed = True
        swarm = self.swarm
        swarm.note("nemesis: all is well from here on")
        swarm.network.heal()
        swarm.network.loss = swarm.network.stragglers = 0.0
        for host in swarm.hosts:
            host.disk_factor = 1.0
            host.store.full = False
            swarm.skew(host, 1.0)
            if host.paused:
                swarm.resume(host)
            if not host.up:
                swarm.restart(host)


def _ignore(_answer: Response) -> None:
    """Discard the response; `_operate` checks again later."""
