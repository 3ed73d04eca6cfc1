"""Partitioned replicas under seeded faults: takeover, a paused former owner, database failover and the format upgrade."""

import sqlite3

import pytest

from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import PARTITIONS, assign, partition_of, place
from pilotfish import Update
from tests.documents.sim.world import World
from tests.harness.budget import sampled

NAMES = ("eu/1", "eu/2", "us/1", "us/2", "ap/1")
REGIONS = ("eu", "us", "ap")
KEYS = [DocumentKey("c", f"d{number}") for number in range(6)]


class Clients:
    """Appends numbered events across partitions, and checks that no region ever shows one without those that its writer had read."""

    def __init__(self, world, regions=REGIONS):
        self.world, self.regions = world, regions
        self.acknowledged, self.causes, self.read_in = {}, {}, {region: set() for region in regions}

    def read(self, region, key):
        node = self.world.owner(region, key)
        value = node and node.read(key)
        if value is not None:
            events = value.get("events", [])
            assert value.get("count", 0) == len(events) == len(set(events)), "updates are atomic, and apply once"
            required = {cause for event in self.read_in[region] for cause in self.causes[event] if cause[0] == key}
            assert required <= {(key, event) for event in events}, "causes come first"
            self.read_in[region].update((key, event) for event in events)
        return value

    def step(self):
        random = self.world.random
        region, key, number = random.choice(self.regions), random.choice(KEYS), len(self.causes)
        for other in random.sample(KEYS, 3):
            self.read(region, other)
        self.causes[key, number] = {*self.read_in[region], (key, number)}
        for _ in range(2):
            node = self.world.owner(region, key)
            if node and node.write(key, Update().append("events", number).increment("count"), request=str(number)):
                self.acknowledged[key, number] = region
                self.read_in[region].add((key, number))
                break

    def converged(self):
        """The events that every region has."""
        first, *others = ({(key, event) for key in KEYS for event in self.read(region, key).get("events", [])} for region in self.regions)
        assert others == [first] * len(others)
        return first


def inject_fault(world):
    random, name = world.random, world.random.choice(NAMES)
    node = world.nodes[name]
    match random.randrange(30):
        case 0:
            world.isolate(name)
        case 1:
            world.cut.add(frozenset(random.sample(NAMES, 2)))
        case 2 | 3 | 4:
            world.cut.clear()
        case 5:
            world.crash(name)
            world.start(name)
        case 6:
            node.accepts = not node.accepts
        case 7 if node.database.shared:
            node.database.before_write = lambda: pause(world, node)


def pause(world, node):
    """Freeze a node between its read and its write, for longer than its lease."""
    if not any(other.paused for other in world.nodes.values()):
        node.paused = True
        world.run(4)
        node.paused = False


@pytest.fixture
def fleet(tmp_path, request):
    with World(tmp_path, getattr(request, "param", 0), shared=("eu", "us"), history=2.0) as world:
        for name in NAMES:
            world.start(name)
        world.run(2)
        yield world


@pytest.mark.parametrize("fleet", sampled(range(12)), indirect=True)
def test_faults_lose_no_write_and_keep_causes_first(fleet):
    clients = Clients(fleet)
    delays = {(source, target): fleet.random.choice((0.02, 0.02, 0.3, 0.9)) for source in NAMES for target in NAMES}
    fleet.delay = lambda source, target: delays[source, target]
    fleet.message_faults, fleet.commit_failures = 0.01, 0.003
    fleet.stragglers = 0.02
    for _ in range(60):
        inject_fault(fleet)
        fleet.run(0.2)
        for _ in range(3):
            clients.step()
    fleet.delay = lambda source, target: 0.02
    for node in fleet.nodes.values():
        node.database.before_write = None
    fleet.heal(8)
    assert len(clients.acknowledged) > 60 and clients.acknowledged.keys() <= clients.converged()
    assert fleet.nodes["eu/1"].rows() == fleet.nodes["us/1"].rows() == fleet.nodes["ap/1"].rows()


def test_paused_owner_cannot_commit_after_a_takeover(fleet):
    key = KEYS[0]
    former = fleet.owner("eu", key)
    former.write(key, Update().increment("count"))

    def take_over():
        former.paused = True
        fleet.run(4)
        assert fleet.owner("eu", key).write(key, Update().increment("count", 10))
        former.paused = False

    former.database.before_write = take_over
    assert former.write(key, Update().increment("count", 100)) is None
    fleet.run(2)
    assert [fleet.owner(region, key).read(key) for region in REGIONS] == [{"count": 11}] * 3


@pytest.mark.parametrize("fleet", sampled(range(4)), indirect=True)
def test_failover_recovers_what_any_replica_received(fleet):
    """One owner's writes reach the other regions. They depend on the other owner's, which are lost, and must not wait forever."""
    clients = Clients(fleet, ("eu",))
    for _ in range(10):
        clients.step()
    fleet.run(1)
    safe, fail_over = set(clients.acknowledged), fleet.take_standby("eu")
    fleet.cut |= {frozenset(("eu/2", other)) for other in NAMES if not other.startswith("eu")}
    sent = {key for key in KEYS if fleet.owner("eu", key).name == "eu/1"}
    for _ in range(20):
        clients.step()
    fleet.run(1)
    fail_over()
    fleet.heal(8)
    clients.regions, clients.read_in, clients.causes = REGIONS, {region: set() for region in REGIONS}, dict.fromkeys(clients.causes, ())
    assert clients.converged() == safe | {event for event in clients.acknowledged if event[0] in sent}
    assert sent and sent != set(KEYS)


def test_database_that_is_rolled_back_in_place_gets_a_new_id(fleet):
    key = KEYS[0]
    owner, copy = fleet.owner("eu", key), sqlite3.connect(":memory:")
    owner.database._connection.backup(copy)
    first = owner.write(key, Update().increment("count"))
    fleet.run(1)
    copy.backup(owner.database._connection)
    assert owner.write(key, Update().increment("count", 100)) is None
    fleet.run(2)
    assert fleet.owner("eu", key).write(key, Update().increment("count", 10)).origin != first.origin
    fleet.run(1)
    assert [fleet.owner(region, key).read(key) for region in REGIONS] == [{"count": 11}] * 3


def test_assignment_is_even_and_stable():
    agents = [f"eu/game-{number}" for number in range(9)]
    before, after = assign(frozenset(agents[:8])), assign(frozenset(agents))
    assert {before.count(agent) for agent in agents[:8]} == {4} and {after.count(agent) for agent in agents} == {3, 4}
    assert sum(old != new for old, new in zip(before, after, strict=True)) <= PARTITIONS // 3
    for servers in range(2, 9):
        assert all(new in (old, servers - 1) for old, new in zip(place(servers - 1), place(servers), strict=True))
        assert max(map(place(servers).count, range(servers))) - min(map(place(servers).count, range(servers))) <= 1
    assert [partition_of(name) for name in ("mira", "mira/memories", "日本")] == [23, 23, 12], "stored documents depend on this hash"


def test_an_owner_that_leaves_moves_only_its_own_partitions(tmp_path):
    names = [f"eu/{number}" for number in range(16)]
    with World(tmp_path, shared=("eu",)) as world:
        nodes = [world.start(name) for name in names]
        world.run(5)
        leaving, *others = nodes
        before = {node.name: set(node.store.owned) for node in others}
        leaving.accepts = False
        world.run(5)
        assert sorted(number for node in others for number in node.store.owned) == list(range(PARTITIONS))
        assert all(before[node.name] <= set(node.store.owned) for node in others)
