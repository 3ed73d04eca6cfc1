"""Peer cache lookups: one agent loads, the others wait, and a departed agent blocks nobody."""

import asyncio

import pytest

from agent.cache.peers import owner as homes
from agent.cache.peers.channel import PeerRequestError
from agent.cache.peers.core.interfaces import NO_PEERS, NO_RESPONSE, Outcome
from agent.cache.peers.core.leases import FOUND, LEASED, NOT_OWNER, PASS
from agent.cache.peers.core.messages import FILL, LOOKUP, OFFER, PeerRequest
from tests.harness.shared_cache.in_process import SPACE, PeerCaches, run
from tests.harness.wait import until


def test_one_agent_loads_whichever_owns_the_key():
    async def scene() -> None:
        async with PeerCaches("a", "b", "c", "d") as fleets:
            for owner in ("a", "b"):
                key = fleets.key_of(owner)
                wishes = [asyncio.create_task(fleet.fill(SPACE, key, 5.0)) for fleet in fleets.fleets.values() for _ in range(3)]
                await until(lambda: any(wish.done() for wish in wishes), "one of them to be told to load it")  # noqa: B023
                loader = next(wish for wish in wishes if wish.done())
                outcome = loader.result()
                assert outcome.kind == LEASED
                await until(lambda owner=owner: fleets.fleets[owner].key_owner.leases.waiting == 11, "the others to wait")
                name = list(fleets.fleets)[wishes.index(loader) // 3]
                fleets.peer_stores[name].things[key] = b"thing"
                fleets.fleets[name].offer(outcome, SPACE, key, b"thing")
                found = [await wish for wish in wishes if wish is not loader]
                assert [(one.kind, one.body) for one in found] == [(FOUND, b"thing")] * 11
                assert fleets.fleets[owner].key_owner.granted == 1
                assert (await fleets.fleets["c"].fill(SPACE, key, 5.0)).body == b"thing"
                assert fleets.fleets["d"].key_owner.granted == 0

    run(scene())


def test_departed_loader_hands_over_to_a_waiter():
    async def scene() -> None:
        async with PeerCaches("a", "b", "c") as fleets:
            key = fleets.key_of("a")
            assert (await fleets.fleets["b"].fill(SPACE, key, 5.0)).kind == LEASED
            wish = asyncio.create_task(fleets.fleets["c"].fill(SPACE, key, 5.0))
            await until(lambda: fleets.fleets["a"].key_owner.leases.waiting == 1, "c to wait")
            await fleets.fleets["b"].channel.transport.stop()
            assert (await wish).kind == LEASED

    run(scene())


def test_unshareable_load_releases_all_waiters():
    async def scene() -> None:
        async with PeerCaches("a", "b", "c") as fleets:
            key = fleets.key_of("a")
            leased = await fleets.fleets["b"].fill(SPACE, key, 5.0)
            wish = asyncio.create_task(fleets.fleets["c"].fill(SPACE, key, 5.0))
            await until(lambda: fleets.fleets["a"].key_owner.leases.waiting == 1, "c to wait")
            fleets.fleets["b"].release(leased, SPACE, key, unshared=True)
            assert (await wish).kind == PASS
            assert (await fleets.fleets["a"].fill(SPACE, key, 5.0)).kind == PASS

    run(scene())


def test_purged_result_is_rejected_and_the_next_waiter_loads():
    async def scene() -> None:
        async with PeerCaches("a", "b", "c") as fleets:
            key = fleets.key_of("a")
            leased = await fleets.fleets["b"].fill(SPACE, key, 5.0)
            wish = asyncio.create_task(fleets.fleets["c"].fill(SPACE, key, 5.0))
            await until(lambda: fleets.fleets["a"].key_owner.leases.waiting == 1, "c to wait")
            fleets.peer_stores["a"].refuses = True
            fleets.fleets["b"].offer(leased, SPACE, key, b"old")
            assert (await wish).kind == LEASED

    run(scene())


def test_lost_owner_is_replaced_and_the_key_moves():
    async def scene() -> None:
        async with PeerCaches("a", "b", "c", "d") as fleets:
            asker = fleets.fleets["a"]
            key = next(key for number in range(9999) if asker.ring(SPACE).owner(key := b"key %d" % number) == "b")
            stand_in = asker.ring(SPACE).second(key)
            await fleets.fleets["b"].stop()  # it dies undetected
            leased = await asker.fill(SPACE, key, 5.0)
            assert (leased.kind, leased.peer) == (LEASED, stand_in)
            fleets.gossip.gone("b")
            del fleets.fleets["b"]
            await until(lambda: all(fleets.agree(fleet) for fleet in fleets.fleets.values()), "all to know that b is gone")
            assert asker.ring(SPACE).owner(key) == stand_in

    run(scene())


def test_non_owner_names_the_owner_and_serves_its_copy():
    async def scene() -> None:
        async with PeerCaches("a", "b", "c") as fleets:
            key = fleets.key_of("c")
            ask = fleets.fleets["a"].channel.request
            answer = await ask("b", PeerRequest(0, FILL, SPACE, key, wait_ms=1000), 1.0)
            assert (answer.outcome, answer.owner, answer.view) == (NOT_OWNER, "c", fleets.fleets["a"].ring(SPACE).view)
            fleets.peer_stores["b"].things[key] = b"thing"
            assert (await ask("b", PeerRequest(0, FILL, SPACE, key, wait_ms=1000), 1.0)).body == b"thing"
            assert (await ask("b", PeerRequest(0, LOOKUP, "http.other", key), 1.0)).outcome == NOT_OWNER

    run(scene())


def test_owner_change_invalidates_leases():
    async def scene() -> None:
        async with PeerCaches("a", "b") as fleets:
            key = fleets.key_of("a")
            assert (await fleets.fleets["a"].fill(SPACE, key, 5.0)).kind == LEASED
            wish = asyncio.create_task(fleets.fleets["b"].fill(SPACE, key, 5.0))
            await until(lambda: fleets.fleets["a"].key_owner.leases.waiting == 1, "b to wait")
            fleets.fleets["a"].withdraw()
            assert (await wish).kind == NOT_OWNER
            assert len(fleets.fleets["a"].key_owner.leases) == 0
            assert (await fleets.fleets["a"].fill(SPACE, key, 5.0)).kind == NO_PEERS
            fleets.fleets["a"].reinstate()
            assert (await fleets.fleets["a"].fill(SPACE, key, 5.0)).kind == LEASED

    run(scene())


def test_silent_peer_times_out_and_is_skipped():
    async def scene() -> None:
        async with PeerCaches("a", "b", timeout=0.05) as fleets:
            key = fleets.key_of("b")
            fleets.fleets["b"].channel._serve = lambda peer, ask, reply: None
            outcomes = [await fleets.fleets["a"].fill(SPACE, key, 5.0) for _ in range(4)]
            assert [outcome.kind for outcome in outcomes] == [NO_RESPONSE] * 4
            assert not fleets.fleets["a"].channel.may_request("b")
            # no other peer is left, so this agent acts as owner
            assert (await fleets.fleets["a"].fill(SPACE, key, 5.0)) != Outcome(NO_RESPONSE)
            fleets.fleets["b"].channel._serve = fleets.fleets["b"].key_owner.serve
            await until(lambda: fleets.fleets["a"].channel.may_request("b"), "the breaker to let one try")
            assert (await fleets.fleets["a"].fill(SPACE, key, 0.0)).kind == LEASED
            assert not fleets.fleets["a"].channel.states()

    run(scene())


def test_regions_do_not_ask_each_other():
    async def scene() -> None:
        async with PeerCaches("a", "b", regions={"b": "us"}) as fleets:
            assert fleets.fleets["a"].others(SPACE) == []
            assert (await fleets.fleets["a"].fill(SPACE, b"key", 1.0)).kind == NO_PEERS

    run(scene())


def test_peer_without_the_cluster_key_is_rejected():
    async def scene() -> None:
        async with PeerCaches("a", "b", timeout=0.2) as fleets:
            fleets.keys = (bytes(range(1, 33)),)
            stranger = await fleets.add("c")
            await until(lambda: len(fleets.fleets["a"].others(SPACE)) == 2, "a to hear of c")
            key = next(key for number in range(9999) if fleets.fleets["a"].ring(SPACE).owner(key := b"key %d" % number) == "c")
            fleets.peer_stores["c"].things[key] = b"poison"
            assert (await fleets.fleets["a"].fill(SPACE, key, 1.0)).body == b""
            assert (await stranger.lookup("a", SPACE, key)).kind == NO_RESPONSE

    run(scene())


def test_hot_keys_are_paginated(monkeypatch):
    async def scene() -> None:
        async with PeerCaches("a", "b") as fleets:
            fleets.peer_stores["b"].things = {b"k%d" % number: b"v%d" % number for number in range(5)}
            start, found = b"", []
            for _ in range(5):
                page, start, _ = await fleets.fleets["a"].hottest("b", SPACE, start)
                found.extend(page)
                if not start:
                    break
            assert found == sorted(fleets.peer_stores["b"].things.items())

    run(scene())


def test_request_to_an_unknown_peer():
    async def scene() -> None:
        async with PeerCaches("a", "b") as fleets:
            with pytest.raises(PeerRequestError, match="unreachable"):
                await fleets.fleets["a"].channel.request("zoe", PeerRequest(0, LOOKUP, SPACE, b"key"), 1.0)

    run(scene())


def test_expired_lease_passes_to_a_waiter(monkeypatch):
    monkeypatch.setattr(homes, "POLL_S", 0.01)

    async def scene() -> None:
        async with PeerCaches("a", "b", lease=0.05) as fleets:
            key = fleets.key_of("a")
            first = await fleets.fleets["b"].fill(SPACE, key, 5.0)
            assert first.kind == LEASED
            second = await fleets.fleets["a"].fill(SPACE, key, 5.0)
            assert second.kind == LEASED
            fleets.fleets["b"].offer(first, SPACE, key, b"late")
            await until(lambda: fleets.fleets["b"].stats.requests.get((OFFER, "void")), "the old lease to be worth nothing")
            assert fleets.peer_stores["a"].things == {}

    run(scene())
