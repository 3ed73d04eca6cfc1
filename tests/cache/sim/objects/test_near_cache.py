"""Near-cache guards under races and losses, and mutants that each disable one rule."""

import pytest

from agent.cache.objects.core.guards import Guard, Guards, PendingRead, TrackingToken
from tests.cache.sim.objects.near_cache import World

SEEDS = range(30)
SECONDS = 60.0


def test_staleness_stays_within_the_horizon() -> None:
    hits = kept = 0
    for seed in SEEDS:
        world = World(seed)
        world.run(SECONDS)
        assert not world.stale, f"seed {seed}: {world.stale[0]}"
        hits += world.hits
        kept += world.kept
    assert hits > 1_000 and kept > 1_000  # the run exercised the cache


@pytest.mark.slow
def test_staleness_stays_within_the_horizon_with_unbounded_delays() -> None:
    for seed in SEEDS:
        world = World(seed, stragglers=0.02)
        world.run(SECONDS)
        assert world.kept and not world.stale, f"seed {seed}"


class KeepsWhatChanged(Guards):
    """A fill is not dropped when its key changed meanwhile."""

    def change(self, keys: object) -> None:
        pass


class KeepsWhatAnotherAnswered(Guards):
    """A fill is kept under the guard that was asked first, though another server answered in the end."""

    def begin_read(self, key: bytes, guard: Guard | None) -> None:
        for mark in self._flights[key]:
            if mark.guard is None and guard is not None and guard.up:
                super().begin_read(key, guard)


class OutlivesItsConnection(Guards):
    """A lost connection does not invalidate its entries…"""

    def lose(self, guard: Guard) -> None:
        pass


class OneGuardForAllLives(World):
    """…and the next connection to the same server confirms the same guard."""

    def _guard(self, server: str) -> Guard:
        guards = self.__dict__.setdefault("by_server", {})
        return guards.setdefault(server, Guard(server))  # type: ignore[no-any-return]


class TrustsForever(Guards):
    """Trusts a silent connection forever: no horizon."""

    def trusts(self, seal: TrackingToken, now: float) -> bool:
        return seal.epoch == seal.guard.epoch and seal.guard.up


class LivesThroughAFlush(Guards):
    """Ignores flush notifications."""

    def flush(self, guard: Guard) -> None:
        pass


class KeepsAcrossAFlush(Guards):
    """Misses a flush between request and reply."""

    def end(self, mark: PendingRead) -> TrackingToken | None:
        seal = super().end(mark)
        guard = mark.guard
        return TrackingToken(guard, guard.epoch) if seal is None and guard is not None and guard.up and not mark.dirty else seal


@pytest.mark.slow
@pytest.mark.parametrize(
    ("broken", "world"),
    [
        (KeepsWhatChanged, World),
        (KeepsWhatAnotherAnswered, World),
        (OutlivesItsConnection, OneGuardForAllLives),
        (TrustsForever, World),
        (LivesThroughAFlush, World),
        (KeepsAcrossAFlush, World),
    ],
)
def test_disabled_rule_is_caught(broken: type[Guards], world: type[World]) -> None:
    def breaks(seed: int) -> bool:
        run = world(seed, broken)
        run.run(SECONDS)
        return bool(run.stale)

    assert any(breaks(seed) for seed in SEEDS)


def sealed(guards: Guards, key: bytes, guard: Guard) -> TrackingToken | None:
    mark = guards.begin(key)
    guards.begin_read(key, guard)
    return guards.end(mark)


def test_flush_expires_guarded_entries_and_earlier_fills() -> None:
    guards, guard, other = Guards(2.0), Guard("a"), Guard("b")
    guards.confirm(guard, 0.0)
    guards.confirm(other, 0.0)
    seal, of_other, flying = sealed(guards, b"k", guard), sealed(guards, b"l", other), guards.begin(b"k")
    guards.begin_read(b"k", guard)
    guards.flush(guard)
    assert seal is not None and not guards.trusts(seal, 0.5)
    assert of_other is not None and guards.trusts(of_other, 0.5)
    assert guards.end(flying) is None
    fresh = sealed(guards, b"k", guard)
    assert fresh is not None and guards.trusts(fresh, 1.9) and not guards.trusts(fresh, 2.1)
    assert (guards.in_flight, guards.flushed, guards.fills_dropped) == (0, 1, 1)


def test_unguarded_value_is_not_cached() -> None:
    guards, guard = Guards(2.0), Guard("a")
    assert guards.end(guards.begin(b"k")) is None  # no server was queried
    assert sealed(guards, b"k", guard) is None  # read before tracking was confirmed
    guards.confirm(guard, 1.0)
    failed = guards.begin(b"k")
    guards.begin_read(b"k", guard)
    guards.invalidate_reads(b"k")
    assert guards.end(failed) is None


def test_invalidation_affects_only_in_flight_reads() -> None:
    guards, guard = Guards(2.0), Guard("a")
    guards.confirm(guard, 0.0)
    first, second, third = (guards.begin(b"k") for _ in range(3))
    assert guards.wants(b"k") and not guards.wants(b"other")
    guards.begin_read(b"k", guard)
    assert guards.end(first) is not None
    guards.change([b"k", b"other"])
    assert guards.end(second) is None and guards.end(third) is None and not guards.wants(b"k")
    assert sealed(guards, b"k", guard) is not None
