"""Guarantees of token buckets, the retry budget and backoff."""

from fractions import Fraction

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.core.table_budget import tables_bytes
from agent.proxy.routing.buckets import INITIAL_BYTES_MAX
from agent.proxy.routing.cluster import RetryBudget, full_jitter_s
from agent.proxy.routing.config import Match, RateLimit, Route, Service
from agent.proxy.routing.ratelimit import Limiter
from agent.proxy.routing.table import RouteTable
from tests.proxy.unit.routing.support import head_of

EIGHTHS = st.integers(0, 40)


@given(
    st.integers(1, 16),
    st.sampled_from([0.5, 1.0, 2.0]),
    st.integers(0, 20),
    st.lists(st.tuples(EIGHTHS, st.sampled_from([b"a", b"b"])), max_size=80),
)
def test_bucket_matches_the_exact_model(requests: int, per: float, burst: int, calls: list[tuple[int, bytes]]) -> None:
    """Times and rates are dyadic, so that the floats are exact and the model may use fractions."""
    limiter = Limiter(RateLimit(requests=requests, per=per, burst=burst, key="client"))
    size, rate = Fraction(burst or requests), Fraction(requests) / Fraction(per)
    levels: dict[bytes, tuple[Fraction, Fraction]] = {}
    now = Fraction(0)
    for eighths, key in calls:
        now += Fraction(eighths, 8)
        level, then = levels.get(key, (size, now))
        level = min(size, level + (now - then) * rate)
        wait_s = limiter.take(key, float(now))
        if level >= 1:
            level -= 1
            assert wait_s == 0.0
        else:
            assert abs(wait_s - float((1 - level) / rate)) < 1e-9
        levels[key] = (level, now)
        assert limiter.level(key) == float(level)


def admit_users(limiter: Limiter, count: int, interval_s: float = 0.0) -> None:
    for user in range(count):
        assert limiter.take(b"%036d" % user, user * interval_s) == 0.0


def test_a_limited_client_stays_limited_among_100_000() -> None:
    limiter = Limiter(RateLimit(requests=3, per=86_400.0, key="client"))
    limiter.charge(b"ann", 3, 0.0)
    admit_users(limiter, 100_000)
    assert limiter.take(b"ann", 0.0) == pytest.approx(28_800.0)
    assert limiter.buckets.used_bytes <= INITIAL_BYTES_MAX


def test_no_bucket_is_reset_while_there_is_room() -> None:
    limiter = Limiter(RateLimit(requests=1, per=86_400.0, key="client"))
    limiter.buckets.resize(tables_bytes(256 * 2**20))
    admit_users(limiter, 100_000)
    assert all(limiter.take(b"%036d" % user, 0.0) > 0.0 for user in range(100_000))


def test_full_buckets_take_no_room() -> None:
    limiter = Limiter(RateLimit(requests=1, per=1.0, key="client"))
    admit_users(limiter, 10_000, interval_s=0.01)
    assert 100 <= len(limiter.buckets) <= 300


def test_keys_max_resets_the_fullest_bucket() -> None:
    limiter = Limiter(RateLimit(requests=3, per=3600.0, key="client", keys_max=2))
    for key, tokens in [(b"a", 3), (b"b", 1), (b"c", 2)]:
        limiter.charge(key, tokens, 0.0)
    assert [limiter.level(key) for key in (b"a", b"b", b"c")] == [0.0, 3.0, 1.0]


def test_a_smaller_budget_spares_limited_clients() -> None:
    limiter = Limiter(RateLimit(requests=3, per=3600.0, key="client"))
    limiter.charge(b"ann", 3, 0.0)
    admit_users(limiter, 1000)
    limiter.buckets.resize(10_000)
    assert 9_000 < limiter.buckets.used_bytes <= 10_000
    assert limiter.level(b"ann") == 0.0


def test_a_route_table_lists_each_keyed_limit_once() -> None:
    keyed = RateLimit(requests=1, key="client")
    route = Route(match=Match(prefix="/a"), rate_limits=(keyed,))
    table = RouteTable({"api": Service(rate_limits=(keyed, RateLimit(requests=1)), routes=(route,))})
    assert len(table.keyed_buckets()) == 2


def test_bucket_key_sources() -> None:
    head = head_of("GET /a?b=1 HTTP/1.1\nHost: x\nX-User: ann")
    found = [
        Limiter(RateLimit(requests=1, key=key)).key_of(head, b"1.2.3.4") for key in ("", "header:X-User", "header:X-No", "path", "client")
    ]
    assert found == [b"", b"ann", b"", b"/a", b"1.2.3.4"]


@pytest.mark.parametrize("key", ["header:X-User", "path"])
def test_long_keys_take_no_more_room_than_others(key: str) -> None:
    limiter = Limiter(RateLimit(requests=1, key=key))
    keys = [limiter.key_of(head_of(f"GET /{'a' * 9_000}{name} HTTP/1.1\nHost: x\nX-User: {'a' * 9_000}{name}"), b"") for name in "ab"]
    assert keys[0] != keys[1]
    assert max(map(len, keys)) <= 256


@given(st.floats(0, 1), st.integers(0, 5), st.lists(st.sampled_from(["request", "done", "retry", "end"]), max_size=200))
def test_in_flight_retries_stay_within_budget(share: float, at_least: int, steps: list[str]) -> None:
    budget = RetryBudget(share, at_least)
    for step in steps:
        if step == "request":
            budget.active += 1
        elif step == "done":
            budget.active = max(budget.active - 1, 0)
        elif step == "end":
            budget.finish()
        else:
            room = budget.spent < at_least or budget.spent < share * budget.active
            before = budget.spent
            assert budget.try_start() == room
            assert budget.spent == before + room
            assert not room or budget.spent <= max(at_least, share * budget.active + 1)
        assert budget.spent >= 0


@given(st.floats(0.001, 1.0), st.floats(0.001, 10.0), st.integers(1, 60), st.integers(0, 2**32 - 1))
def test_backoff_has_full_jitter_under_a_ceiling(base_s: float, max_s: float, attempt: int, random_u32: int) -> None:
    delay_s = full_jitter_s(base_s, max_s, attempt, random_u32)
    assert 0.0 <= delay_s < min(max_s, base_s * 2 ** (attempt - 1)) + 1e-12
    assert full_jitter_s(base_s, max_s, attempt, 0) == 0.0
