"""Conditional puts without Redis: the consensus group orders them, and peers hold the values."""

import asyncio

import pytest

from agent.cache.objects import conditional_puts
from agent.cache.objects.core import version as versions
from agent.cache.objects.core.store import name_of
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.peer_store import PeerObjectStore
from agent.cache.objects.peers import PeerTier
from agent.cache.objects.put_request import PutRequest
from agent.cache.peers.core.interfaces import Outcome
from agent.cache.redis.interfaces import ABSENT
from tests.harness.objects.floors import FakeVersionOracle


class Peer:
    """Reaches one other agent, which holds only what it has written or found itself."""

    def __init__(self, other):
        self.store = PeerObjectStore(other)
        self.responds = True

    async def find_records(self, space, key, decided, *, everywhere):
        await asyncio.sleep(0)
        return list(filter(None, [self.store.record_of(key, decided)])) if self.responds else None

    async def lookup_at_owner(self, space, key):
        return Outcome(0)

    async def copy_record(self, space, key, record):
        pass

    def offer_to_owner(self, space, key, body):
        pass


@pytest.fixture
def pair(make):
    rig = make(l2=False, l3=False)
    a, b = rig.agent("a"), rig.agent("b")
    a.version_oracle = b.version_oracle = FakeVersionOracle()
    for agent, other in ((a, b), (b, a)):
        agent.peers = PeerTier(Peer(other), 10_000)
        agent.conditional_puts.has_members = lambda: True
    return rig, a, b


def refusal(rig, agent, expect=ABSENT):
    with pytest.raises(Refused) as refused:
        rig.put(agent, b"k", b"refused", expect=expect)
    return refused.value


@pytest.mark.parametrize("expect", [None, ABSENT])
def test_a_put_is_compared_with_a_peers_value(pair, expect):
    rig, a, b = pair
    version = rig.put(b, b"k", b"first", expect=expect).version
    assert refusal(rig, a).current.payload == b"first"
    assert rig.get(a, b"k") == ("l1", b"first")
    rig.put(a, b"k", b"second", expect=version)
    assert refusal(rig, b, version).current.payload == b"second"


def test_one_of_two_writers_that_saw_no_value_wins(pair):
    rig, *agents = pair

    async def race():
        puts = [agent.put(agent.open("n"), b"k", PutRequest(b"v", expect=ABSENT)) for agent in agents]
        return await asyncio.gather(*puts, return_exceptions=True)

    assert [outcome.code for outcome in rig.run(race()) if isinstance(outcome, Refused)] == ["compare_failed"]


def test_a_write_whose_outcome_is_unknown_is_found_by_peers_and_by_its_retry(pair, monkeypatch):
    rig, a, b = pair
    replace = a.version_oracle.replace

    async def lose_response(*arguments):
        await replace(*arguments)
        raise Refused("consensus_unavailable", "no response")

    request = PutRequest(b"ours", expect=ABSENT)
    monkeypatch.setattr(a.version_oracle, "replace", lose_response)
    with pytest.raises(Refused, match="no response"):
        rig.run(a.put(a.open("n"), b"k", request))
    assert refusal(rig, b).current.payload == b"ours"
    assert rig.run(a.put(a.open("n"), b"k", request)).version == request.tried[0]


@pytest.mark.parametrize("change", ["delete", "purge", "expiry"])
def test_a_peer_revives_no_value_that_has_ended(pair, change):
    rig, a, b = pair
    old = rig.put(b, b"k", b"old", expect=ABSENT, ttl_s=86_400).version
    rig.now += 1
    if change == "purge":
        rig.run(a.purge(a.open("n")))
    elif change == "delete":
        rig.run(a.delete(a.open("n"), b"k"))
    else:
        rig.put(a, b"k", b"brief", expect=old, ttl_s=1, stale_s=0)
        rig.now += 3600
        a.store.sweep(rig.now)
        a.version_oracle.floors.clear()
    assert refusal(rig, a, old).current is None
    rig.put(a, b"k", b"claimed", expect=ABSENT)
    assert refusal(rig, b).current.payload == b"claimed"


def test_a_put_ranks_above_a_deletion_whose_clock_was_ahead(pair):
    rig, a, b = pair
    deleted = rig.run(b.delete(b.open("n"), b"k")).version
    rig.now -= 2
    assert versions.covers(rig.put(a, b"k", b"claimed", expect=ABSENT).version, deleted)


def test_a_lost_value_is_absent_and_does_not_bring_back_the_one_before(pair):
    rig, a, b = pair
    old = rig.put(a, b"k", b"old", expect=ABSENT).version
    rig.put(b, b"k", b"lost", expect=old)
    b.invalidate("n", b"k")
    assert refusal(rig, a, old).current is None
    assert PeerObjectStore(a).record_of(name_of("n", b"k")) is None


def test_nothing_is_written_while_a_peer_does_not_respond(pair, monkeypatch):
    rig, a, b = pair
    monkeypatch.setattr(conditional_puts, "PEERS_WAIT_S", 0.0)
    peer = Peer(b)
    peer.responds = False
    a.peers = PeerTier(peer, 10_000)
    refused = refusal(rig, a)
    assert (refused.code, refused.is_permanent, a.version_oracle.floors) == ("tier_unavailable", False, {})


@pytest.mark.parametrize("missing", ["peers", "version_oracle"])
def test_members_need_both_consensus_and_peers_but_a_lone_agent_does_not(pair, missing):
    rig, a, _ = pair
    setattr(a, missing, None)
    refused = refusal(rig, a)
    assert refused.is_permanent and "tiers.l2, or both consensus and cluster.peers" in refused.detail
    a.conditional_puts.has_members = lambda: False
    rig.put(a, b"k", b"alone", expect=ABSENT)
    assert refusal(rig, a).current.payload == b"alone"
