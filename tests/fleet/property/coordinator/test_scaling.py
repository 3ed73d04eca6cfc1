"""Invariants of scaling decisions, for any measurements."""

from random import Random

from hypothesis import example, given
from hypothesis import strategies as st

from agent.fleet.coordinator.scaling.core.engine import Engine, Observation
from agent.fleet.coordinator.scaling.core.policy import Ahead, Policy, Pool, Target
from agent.fleet.coordinator.scaling.core.pools import mix
from agent.fleet.coordinator.scaling.core.targets import Reading

CPU = (Target(metric="cpu", value=0.5),)
SHARES = st.floats(0, 50)


@example(0, 0, [(5e-324, 1.0, 0), (0.5, 1.0, 0)], True)
@given(
    st.integers(0, 5), st.integers(0, 30), st.lists(st.tuples(SHARES, st.floats(0, 1e6), st.integers(0, 40)), max_size=30), st.booleans()
)
def test_never_beyond_the_limits(least: int, more: int, steps: list[tuple[float, float, int]], forecast: bool) -> None:
    policy = Policy(min_replicas=least, max_replicas=max(least + more, 1), metrics=CPU, forecast=Ahead(enabled=forecast))
    engine = Engine(policy)
    replicas = max(least, 1)
    for place, (cpu, load, silent) in enumerate(steps):
        readings = (Reading(True, {"cpu": cpu}),) * max(replicas - silent, 0)
        decision = engine.decide(place * 15, place * 15, Observation(replicas, readings, load, stalled_s=0 if load else 1000))
        assert policy.min_replicas <= decision.replicas <= policy.max_replicas
        assert decision.reasons
        engine.pace.changed(place * 15, decision.replicas - replicas)
        replicas = decision.replicas


@given(st.integers(1, 200), SHARES, SHARES)
def test_more_load_never_asks_for_fewer(replicas: int, one: float, other: float) -> None:
    def decided(cpu: float) -> int:
        readings = (Reading(True, {"cpu": cpu}),) * replicas
        return Engine(Policy(max_replicas=100_000, metrics=CPU)).decide(0, 0, Observation(replicas, readings, cpu * 100)).replicas

    assert decided(min(one, other)) <= decided(max(one, other))


@given(st.integers(0, 2**32), st.integers(4, 60))
def test_noise_changes_nothing(seed: int, replicas: int) -> None:
    """Load varies by 3 % around the replicas' target."""
    random, engine = Random(seed), Engine(Policy(max_replicas=1000, metrics=CPU))
    for step in range(240):
        load = replicas * 100 * random.uniform(0.97, 1.03)
        readings = (Reading(True, {"cpu": load / replicas / 200}),) * replicas
        decision = engine.decide(step * 15, step * 15, Observation(replicas, readings, load))
        assert decision.replicas == replicas, decision.reasons


POOLS = st.lists(
    st.builds(
        Pool,
        name=st.uuids().map(str),
        price_hour=st.floats(0.01, 10),
        capacity=st.floats(0.25, 8),
        max_replicas=st.integers(1, 50),
        spot=st.booleans(),
    ),
    min_size=1,
    max_size=5,
)


@given(st.integers(0, 200), POOLS, st.floats(0, 1))
def test_replica_mix_meets_demand_or_reports_the_shortfall(need: int, pools: list[Pool], share: float) -> None:
    found = mix(need, pools, share)
    assert found.capacity + found.short >= need - 1e-6
    assert all(found.replicas[pool.name] <= pool.max_replicas for pool in pools)
    if any(not pool.spot for pool in pools):
        assert found.spot * found.capacity <= share * need + 1e-6
    if found.short > 1e-6:
        assert all(found.replicas[pool.name] == pool.max_replicas for pool in pools if not pool.spot)
