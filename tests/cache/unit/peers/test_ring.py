"""Key ownership on the ring."""

from hypothesis import given
from hypothesis import strategies as st

from agent.cache.peers.core.ring import SLOTS, SPARE, Ring

NAMES = st.sets(st.text("abc-0123456789", min_size=1, max_size=12), min_size=1, max_size=12)


def test_empty_ring_has_no_owner():
    assert (Ring([]).owner(b"key"), Ring([]).second(b"key")) == ("", "")
    assert (Ring(["a"]).owner(b"key"), Ring(["a"]).second(b"key")) == ("a", "")


@given(NAMES, st.binary(max_size=40))
def test_ownership_is_independent_of_join_order(names, key):
    ring = Ring(names)
    assert Ring(sorted(names, reverse=True)).owner(key) == ring.owner(key)
    assert Ring(names).view == ring.view
    assert ring.owner(key) in names
    if len(names) > 1:
        assert ring.second(key) in names - {ring.owner(key)}


@given(NAMES)
def test_shares_exceed_fair_by_at_most_10_percent(names):
    shares = Ring(names).shares()
    assert sum(shares.values()) > 0.9999
    assert max(shares.values()) <= (1.0 + SPARE) / len(names) + 1 / SLOTS


def test_departure_moves_few_other_keys():
    names = [f"agent-{number}" for number in range(20)]
    before, after = Ring(names), Ring(names[1:])
    keys = [b"key %d" % number for number in range(5000)]
    moved = [key for key in keys if before.owner(key) != after.owner(key)]
    assert {before.owner(key) for key in moved} >= {"agent-0"}
    assert len(moved) / len(keys) < 2 / 20
    of_the_gone = [key for key in keys if before.owner(key) == "agent-0"]
    foretold = sum(before.second(key) == after.owner(key) for key in of_the_gone)
    assert foretold / len(of_the_gone) > 0.9
