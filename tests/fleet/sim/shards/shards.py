"""Runs and checks one schedule: exclusive shards under partitions, pauses, failovers and clock drift."""

from agent.fleet.coordinator.shards.policy import ShardPolicy
from tests.fleet.sim.shards.machines import Agent, Replica, Ticket
from tests.fleet.sim.shards.world import Store, World

AGENTS = 4
REPLICAS = 2
SLOTS = (0, 3000, 6000, 9000, 12_000, 16_000)


class TwoOwners(AssertionError):
    """Two agents served an exclusive shard at once."""


class Judge:
    """Observes the start and end of every admitted request."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.in_flight: dict[int, dict[Ticket, None]] = {slot: {} for slot in SLOTS}
        self.latest: dict[int, tuple[int, str]] = {}
        self.served = 0
        self.owners: dict[int, set[str]] = {slot: set() for slot in SLOTS}

    def asks(self, agent: Agent, slot: int) -> None:
        """A request has come to the agent."""
        table = agent.shards.table
        if table is None or not agent.shards.may_serve(table.of_slot[slot], agent.clock()):
            return
        generation = table.of_slot[slot].generation
        before, who = self.latest.get(slot, (0, agent.name))
        # Storage fenced by generation rejects late writes from an owner that was paused mid-request.
        if generation < before or (generation == before and who != agent.name):
            raise TwoOwners(f"{self.world.now:.2f} s: {agent.name} took slot {slot} on by generation {generation}, {who} by {before}")
        for other in self.in_flight[slot]:
            if other.agent is not agent and other.pauses == other.agent.pauses:
                raise TwoOwners(f"{self.world.now:.2f} s: {agent.name} took slot {slot} on, {other.agent.name} at {other.began_at:.2f}")
        self.latest[slot] = (generation, agent.name)
        self.served += 1
        self.owners[slot].add(agent.name)
        ticket = Ticket(agent, slot, self.in_flight[slot])
        agent.after(self.world.random.expovariate(2.0), ticket.end)


def play(seed: int, seconds: float = 60.0, broken: str = "", drift: float = 0.02, keep: bool = False, stragglers: float = 0.0) -> Judge:
    """Raises TwoOwners. `drift` is the maximum clock rate error."""
    world = World(seed, stragglers)
    rng = world.random
    store = Store(world)
    policy = ShardPolicy(mode="exclusive", silent_owners="keep" if keep else "replace")
    replicas = [Replica(world, f"replica-{number}", rng.uniform(-drift, drift), store, policy, broken) for number in range(REPLICAS)]
    agents = [Agent(world, f"agent-{number}", rng.uniform(-drift, drift), replicas, broken) for number in range(AGENTS)]
    judge = Judge(world)
    for agent in agents:
        agent.revived = lambda agent=agent: [judge.asks(agent, slot) for slot in SLOTS]  # type: ignore[misc]
    names = [machine.name for machine in (*replicas, *agents)] + ["store"]

    def ask() -> None:
        world.at(world.now + 0.03 * rng.random(), ask)
        agent, slot = rng.choice(agents), rng.choice(SLOTS)
        agent.hear(lambda: judge.asks(agent, slot))

    def part(one: set[str], length_s: float) -> None:
        """Partition these machines from the rest."""
        links = {frozenset((name, other)) for name in one for other in names if other not in one}
        world.cut |= links
        world.at(world.now + length_s, lambda: world.cut.difference_update(links))

    def trouble() -> None:
        world.at(world.now + rng.expovariate(0.3), trouble)
        length_s = rng.choice((rng.uniform(0.3, 3.0), rng.uniform(4.0, 6.5), 12.0))
        leader = next((replica for replica in replicas if replica.term), replicas[0])
        agent = rng.choice(agents)
        kind = rng.random()
        if kind < 0.3:
            rng.choice([*replicas, *agents, *agents]).pause(length_s)
        elif kind < 0.6:
            part({agent.name} if kind < 0.45 else set(rng.sample(names, 2)), length_s)
        elif kind < 0.8:  # an agent is declared dead, and returns just after a failover
            part({agent.name}, 8.0)
            world.at(world.now + 6.0, lambda: leader.pause(12.0))
        else:  # isolate the leader with one agent
            part({leader.name, agent.name}, 15.0)

    world.at(0.0, ask)
    world.at(8.0, trouble)
    world.run(seconds)
    return judge
