"""Measures write downtime, from a leader's crash to the next acknowledged command."""

from random import Random

from msgspec import Struct

from tests.simulators.consensus.clients import Clients, ClientsConfig
from tests.simulators.consensus.oracle import Oracle
from tests.simulators.consensus.run import Core
from tests.simulators.consensus.settings import Settings
from tests.simulators.engine import Engine
from tests.simulators.network import NetworkConfig

SETTLE_S = 2.5
MOST_S = 30.0
STEP_S = 0.02
CLIENTS = ClientsConfig(count=4, read_shares=(0.0,), think_s=0.04, timeout_s=0.1)


class Failover(Struct, frozen=True):
    """`took_s` has one sorted value per crash. `never` counts crashes with no acknowledged command within 30 s."""

    took_s: list[float]
    never: int

    def quantile(self, share: float) -> float:
        return self.took_s[min(len(self.took_s) - 1, int(len(self.took_s) * share))]


def measure(core: Core, seeds: range, voters: int = 3, zone_s: float = 0.0005) -> Failover:
    """Simulate one crash per seed. `zone_s` is the median one-way latency between hosts."""
    took = [_one(core, seed, voters, zone_s) for seed in seeds]
    return Failover(sorted(seconds for seconds in took if seconds is not None), sum(seconds is None for seconds in took))


def _one(core: Core, seed: int, voters: int, zone_s: float) -> float | None:
    engine = Engine(seed)
    network = NetworkConfig(same_zone_s=zone_s, same_region_s=zone_s)
    swarm = core.swarm(engine, core.factory, Settings(voters=voters, network=network, snapshot_every=100_000))
    oracle = Oracle(swarm)
    swarm.watch(oracle)
    swarm.start()
    random = Random(f"{seed}/failover")
    clients = Clients(swarm, oracle, CLIENTS, random)
    engine.run(SETTLE_S + random.random())
    leader = swarm.leader()
    if leader is None:
        return None
    crashed = engine.now
    swarm.crash(leader, power=False)
    while engine.now < crashed + MOST_S:
        engine.run(engine.now + STEP_S)
        # Count only commands sent after the crash, since earlier ones may already have committed.
        after = [when for when, took in clients.latencies if when - took > crashed]
        if after:
            return min(after) - crashed
    return None
