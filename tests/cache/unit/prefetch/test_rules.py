"""Prefetch predictions, value estimates and budgets."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.cache.prefetch.cost_model import Budget, Price, gain_ms
from agent.cache.prefetch.markov import HALVE_AT, ORDERS, SEEN_MIN, SUCCESSORS, Markov, VisitorHistories

A, B, C, D, X = b"a", b"b", b"c", b"d", b"x"


def taught(*rows: tuple[tuple[bytes, ...], bytes, int]) -> Markov:
    chain = Markov()
    for trail, key, times in rows:
        for _ in range(times):
            chain.learn(trail, key)
    return chain


def test_longer_context_takes_precedence() -> None:
    # After b alone comes c nine times of ten; after a and then b, always d.
    chain = taught(((X, B), C, 90), ((A, B), D, 10))
    after_x, after_a = chain.guess((X, B)), chain.guess((A, B))
    assert (after_x[0].key, after_x[0].order) == (C, 2)
    assert (after_a[0].key, after_a[0].order) == (D, 2)
    assert after_a[0].probability > 0.9
    assert chain.guess((C, B))[0].order == 1
    assert chain.guess((C, B))[0].key == C


def test_rare_context_predicts_nothing() -> None:
    assert taught(((A,), B, SEEN_MIN - 1)).guess((A,)) == []
    assert [guess.key for guess in taught(((A,), B, SEEN_MIN)).guess((A,))] == [B]
    assert taught(((A,), B, SEEN_MIN)).guess(()) == []


@given(st.lists(st.tuples(st.integers(0, 4), st.integers(0, 4), st.integers(0, 12)), max_size=400))
def test_probabilities_sum_to_at_most_one(steps: list[tuple[int, int, int]]) -> None:
    chain = Markov()
    for first, second, key in steps:
        chain.learn((b"%d" % first, b"%d" % second), b"%d" % key)
    for first in range(5):
        for second in range(5):
            guesses = chain.guess((b"%d" % first, b"%d" % second), 100)
            assert sum(guess.probability for guess in guesses) <= 1.0 + 1e-9
            assert len(guesses) <= SUCCESSORS * ORDERS
            assert all(guess.probability > 0.0 for guess in guesses)
            assert guesses == sorted(guesses, key=lambda guess: -guess.probability) or len({g.probability for g in guesses}) < len(guesses)


def test_old_observations_decay() -> None:
    chain = taught(((A,), B, 2 * HALVE_AT), ((A,), C, 2 * HALVE_AT))
    assert chain.guess((A,))[0].key == C


def test_unused_contexts_are_evicted_first() -> None:
    chain = Markov()
    for _ in range(5):
        chain.learn((A,), B)
        chain.learn((B,), C)
        chain.learn((A,), B)
    chain.learn((C,), D)
    chain.evict()
    assert chain.guess((A,))
    assert not chain.guess((B,))


def test_trails_are_per_visitor_and_reset_after_a_gap() -> None:
    trails = VisitorHistories(gap_s=10.0)
    assert trails.step(b"eve", A, 0.0) == ()
    assert trails.step(b"bob", X, 0.0) == ()
    assert trails.step(b"eve", B, 1.0) == (A,)
    assert trails.step(b"eve", B, 2.0) is None
    assert trails.step(b"eve", C, 3.0) == (A, B)
    assert len(trails.step(b"eve", D, 4.0) or ()) <= ORDERS + 1
    assert trails.step(b"eve", A, 15.0) == ()
    trails.step(b"new", A, 15.0)
    trails.evict()
    assert (len(trails), trails.name_bytes) == (2, len(b"evenew"))
    assert trails.step(b"bob", B, 15.0) == ()


def test_value_is_expected_saving_minus_cost() -> None:
    price = Price(fetch_ms=2.0, mib_ms=10.0)
    assert gain_ms(0.5, 100.0, 0, price) == pytest.approx(48.0)
    assert gain_ms(0.5, 100.0, 1_048_576, price) == pytest.approx(38.0)
    assert gain_ms(0.01, 100.0, 0, price) < 0.0


def test_budget_limits_fetches_bytes_and_concurrency() -> None:
    budget = Budget(fetches_s=10.0, bytes_s=1_000.0, at_once=3)
    assert [budget.take(10, 100.0) for _ in range(4)] == [True, True, True, False]
    for _ in range(3):
        budget.end(10, 10)
    # Seven fetches of the burst remain; one large response uses up all their bytes.
    assert budget.take(10, 100.0)
    budget.end(10, 5_000)
    assert not budget.take(10, 101.0)
    assert budget.take(10, 106.0)


@given(st.lists(st.tuples(st.floats(0.0, 0.5), st.integers(0, 500)), max_size=200))
def test_no_more_is_fetched_than_the_rate_allows(asks: list[tuple[float, int]]) -> None:
    budget, now, begun, data = Budget(5.0, 1_000.0, 1_000), 0.0, 0, 0
    for wait, size in asks:
        now += wait
        if budget.take(size, now):
            begun += 1
            data += size
            budget.end(size, size)
    assert begun <= 5.0 * (now + 1.0) + 1e-6
    assert data <= 1_000.0 * (now + 1.0) + 500


def test_zero_budget_allows_nothing() -> None:
    assert not Budget(0.0, 1_000.0, 5).take(1, 1e6)
    assert not Budget(5.0, 0.0, 5).take(1, 1e6)
    assert not Budget(5.0, 1_000.0, 0).take(1, 1e6)
