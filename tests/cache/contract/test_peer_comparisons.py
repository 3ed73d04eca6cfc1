"""Conditional writes among in-process peers: witnesses, copies and handovers."""

import asyncio

import pytest

from agent.cache.peers import comparisons
from agent.cache.peers.core.electorate import GROUP_SIZE
from agent.cache.peers.core.interfaces import NO_MAJORITY
from agent.cache.peers.core.leases import FOUND, NOT_OWNER
from agent.cache.peers.core.messages import STORED, WITNESS, PeerRequest
from tests.harness.shared_cache.in_process import SPACE, PeerCaches, RegisterSpace, run
from tests.harness.wait import until

KEYS = [b"key %d" % number for number in range(200)]


class Fleet(PeerCaches):
    space_type = RegisterSpace

    def __init__(self, *names):
        super().__init__(*names, timeout=20.0)

    async def claim(self, name, key, value):
        return (await self.fleets[name].compare_at_owner(SPACE, key, value)).kind

    async def crash(self, *names):
        for name in names:
            self.gossip.failed.add(name)
            await self.drop(name)

    def holders(self, key):
        return {name for name in self.fleets if key in self.peer_stores[name].things}


def test_a_write_survives_the_crash_of_its_owner_and_of_any_other_holder():
    async def scene():
        async with Fleet(*"abcde") as fleet:
            key = fleet.key_of("a")
            assert await fleet.claim("a", key, b"first") == STORED
            holders = fleet.holders(key)
            assert len(holders) == 3
            await fleet.crash("a", min(holders - {"a"}))
            for name in fleet.fleets:
                assert await fleet.claim(name, key, b"second") == FOUND
            await fleet.crash(min(fleet.fleets))
            assert await fleet.claim(min(fleet.fleets), key, b"second") == NO_MAJORITY

    run(scene())


def test_an_owner_does_not_decide_without_each_witness():
    async def scene():
        async with Fleet(*"abc") as fleet:
            key = fleet.key_of("a")
            await fleet.fleets["c"].channel.stop()
            assert await fleet.claim("a", key, b"first") == NOT_OWNER
            assert not fleet.holders(key)

    run(scene())


def test_a_witness_confirms_only_its_own_view_of_the_group():
    async def scene():
        async with Fleet(*"abc") as fleet:
            response = await fleet.fleets["a"].channel.request("b", PeerRequest(0, WITNESS, SPACE, b"key", token=1), 20.0)
            assert response.outcome == NOT_OWNER

    run(scene())


def test_draining_agents_decide_in_one_place_when_no_member_is_left(monkeypatch):
    monkeypatch.setattr(comparisons, "SUCCESSOR_WAIT_S", 0.0)

    async def scene():
        async with Fleet(*"ab") as fleet:
            for each in fleet.fleets.values():
                each.withdraw()
            for key in KEYS[:10]:
                assert [await fleet.claim(name, key, name.encode()) for name in "ab"] == [STORED, FOUND]
            assert await fleet.fleets["a"].hand_over()

    run(scene())


def test_a_drain_hands_over_many_pages_to_the_agent_that_stays():
    async def scene():
        async with Fleet(*"abc") as fleet:
            records = {b"%d" % number: bytes(300_000 if number < 30 else 1) for number in range(2_000)}
            fleet.peer_stores["a"].things.update(records)
            for name in "ba":
                fleet.fleets[name].withdraw()
            assert await fleet.fleets["a"].hand_over()
            assert fleet.peer_stores["c"].things == records

    run(scene())


def test_a_drain_gives_up_on_an_owner_that_does_not_respond(monkeypatch):
    monkeypatch.setattr(comparisons, "STALLED_S", 0.0)

    async def scene():
        async with Fleet(*"ab") as fleet:
            fleet.peer_stores["a"].things[b"key"] = b"value"
            await fleet.fleets["b"].channel.stop()
            fleet.fleets["a"].withdraw()
            assert not await fleet.fleets["a"].hand_over()

    run(scene())


@pytest.mark.slow
def test_a_record_stays_within_its_group_through_a_large_scale_up():
    async def scene():
        async with Fleet("first") as fleet:
            fleet.peer_stores["first"].things.update(dict.fromkeys(KEYS, b"first"))
            for number in range(2 * GROUP_SIZE):
                await fleet.add(f"new-{number}")
                await until(lambda: all(map(fleet.agree, fleet.fleets.values())), "all to know all")
            ring = fleet.fleets["first"].ring(SPACE)
            await until(lambda: all(fleet.holders(key) & set(ring.nearest(key, GROUP_SIZE)) for key in KEYS), "the records to move")
            assert {await fleet.claim("new-0", key, b"second") for key in KEYS} == {FOUND}

    run(scene())


def test_a_drain_leaves_decided_records_at_a_majority_and_others_at_their_owner():
    async def scene():
        async with Fleet(*"abcd") as fleet:
            store = fleet.peer_stores["a"]
            store.things.update(dict.fromkeys(KEYS, b"first"))
            store.decided.update(KEYS[:100])
            fleet.fleets["a"].withdraw()
            assert await fleet.fleets["a"].hand_over()
            await fleet.drop("a")
            assert {len(fleet.holders(key)) for key in KEYS[:100]} == {2}
            assert {len(fleet.holders(key)) for key in KEYS[100:]} == {1}

    run(scene())


def test_a_write_regains_its_copies_after_a_scale_up_and_after_a_crash(monkeypatch):
    monkeypatch.setattr(comparisons, "SETTLE_S", 0.0)
    keys = KEYS[:20]

    async def scene():
        async with Fleet("a") as fleet:
            assert {await fleet.claim("a", key, b"first") for key in keys} == {STORED}
            for name in "bc":
                await fleet.add(name)
            await until(lambda: all(map(fleet.agree, fleet.fleets.values())), "all to know all")
            ring = fleet.fleets["a"].ring(SPACE)
            await until(lambda: all(fleet.holders(key) >= set(ring.nearest(key, 2)) for key in keys), "copies at the newcomers")
            await fleet.crash("a")
            await until(lambda: all(fleet.holders(key) == {"b", "c"} for key in keys), "copies at both survivors")

    run(scene())


def test_the_last_agent_waits_for_a_successor_that_gossip_announces_late(monkeypatch):
    monkeypatch.setattr(comparisons, "SUCCESSOR_WAIT_S", 100.0)

    async def scene():
        async with Fleet("a") as fleet:
            assert await fleet.claim("a", b"key", b"first") == STORED
            fleet.fleets["a"].withdraw()
            draining = asyncio.ensure_future(fleet.fleets["a"].hand_over())
            await asyncio.sleep(0)
            await fleet.add("b")
            assert await draining
            assert fleet.peer_stores["b"].things == {b"key": b"first"}

    run(scene())
