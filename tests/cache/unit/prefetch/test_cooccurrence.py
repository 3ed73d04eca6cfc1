"""Keys read together are learned from some subjects and prefetched for others."""

import pytest

from agent.cache.prefetch.cooccurrence import FOLLOWERS, Cooccurrence, Subjects
from agent.cache.prefetch.cost_model import Budget, Price
from agent.cache.prefetch.planner import Planner
from tests.simulators.sessions import Sessions, Users


@pytest.mark.parametrize(
    ("key", "subject"),
    [
        (b"cart:u9", b"u9"),
        (b"v2/profile/user-1234", b"1234"),
        (b"persona:0b7c1c52-4b1e-4c6e-9a55-0d9f6f2c1a77:state", b"0b7c1c52-4b1e-4c6e-9a55-0d9f6f2c1a77"),
        (b"settings", b""),
    ],
)
def test_subject_is_extracted_from_the_key(key: bytes, subject: bytes) -> None:
    assert Subjects().of(key) == subject


def test_custom_subject_pattern() -> None:
    assert Subjects("^user/([^/]+)/").of(b"user/ann@example.org/cart") == b"ann@example.org"


def test_probability_ignores_intervening_reads() -> None:
    company = Cooccurrence()
    for number in range(40):
        company.learn((), b"profile")
        company.learn((b"profile",), b"prefs")
        if number % 2:
            company.learn((b"profile", b"prefs"), b"cart")
    found = {guess.key: guess.probability for guess in company.guess((b"profile",))}
    assert found[b"prefs"] == pytest.approx(1.0, abs=0.05)
    assert found[b"cart"] == pytest.approx(0.5, abs=0.05)


def test_followers_are_bounded() -> None:
    company = Cooccurrence()
    for number in range(1_000):
        company.learn((b"first",), b"%d" % number)
        company.learn((), b"first")
    assert len(company.guess((b"first",), 100)) <= FOLLOWERS


def test_new_subject_gets_related_keys_prefetched() -> None:
    held: set[bytes] = set()
    planner = Planner(held.__contains__, Price(0.1, 0.0), Budget(1e3, 1e9, 100), lambda n: 1 % n, named=True, likely_least=0.5)
    for number in range(20):
        for kind in (b"profile", b"prefs", b"cart"):
            for key in planner.visit(b"u%d" % number, kind + b":u%d" % number, 1.0 + number, held=False, size=100, cost_ms=1.0):
                planner.fetched(key, 1.0 + number, 100, True)
    wanted = planner.visit(b"u77", b"profile:u77", 30.0, held=False, size=100, cost_ms=1.0, learn=False)
    assert sorted(wanted) == [b"cart:u77", b"prefs:u77"]


def test_simulated_sessions_prefetch_only_with_a_pattern() -> None:
    def run(certain: float, price: Price | None) -> Sessions:
        sessions = Sessions(Users(users=500, room=300, certain=certain, far=0.0, at_once=30), 1, price, Budget(500.0, 1e7, 32), 0.6)
        sessions.run(4_000)
        return sessions

    base, ahead = run(0.95, None), run(0.95, Price(0.2, 10.0))
    assert ahead.waited_ms < 0.75 * base.waited_ms
    stats = run(0.05, Price(0.2, 10.0)).planner.stats
    assert stats.fetched < 200
