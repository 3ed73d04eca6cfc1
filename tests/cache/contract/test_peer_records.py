"""In-process peers find, copy and hand over the records that only agents store."""

import pytest

from agent.cache.peers import records
from agent.cache.peers.core.leases import NOT_OWNER
from agent.cache.peers.core.messages import COMPARE, WITNESS, PeerRequest
from tests.harness.shared_cache.in_process import SPACE, PeerCaches, RecordSpace, run


class Fleet(PeerCaches):
    space_type = RecordSpace

    def __init__(self, *names):
        super().__init__(*names, timeout=20.0)

    async def find(self, name, key, everywhere=False):
        return await self.fleets[name].find_records(SPACE, key, b"", everywhere=everywhere)


def test_a_copy_outlasts_two_crashes():
    async def scene():
        async with Fleet(*"abcde") as fleet:
            await fleet.fleets["a"].copy_record(SPACE, key := fleet.key_of("b"), b"first")
            fleet.peer_stores["a"].things[key] = b"first"
            for name in "ab":
                await fleet.drop(name)
            found = [await fleet.find(name, key) for name in "cde"]
            assert any(b"first" in each for each in found)

    run(scene())


def test_a_search_covers_distant_peers_only_on_request_and_draining_ones_always(monkeypatch):
    monkeypatch.setattr(records, "NEARBY", 1)

    async def scene():
        async with Fleet(*"abc") as fleet:
            key = fleet.key_of("b")
            fleet.peer_stores["c"].things[key] = b"far"
            assert [await fleet.find("a", key, everywhere) for everywhere in (False, True)] == [[], [b"far"]]
            fleet.fleets["c"].withdraw()
            assert await fleet.find("a", key) == [b"far"]

    run(scene())


def test_a_search_has_no_result_without_each_peer():
    async def scene():
        async with Fleet(*"abc") as fleet:
            await fleet.fleets["c"].channel.stop()
            assert await fleet.find("a", b"key") is None

    run(scene())


@pytest.mark.parametrize("kind", [COMPARE, WITNESS])
def test_a_peer_takes_no_part_in_the_last_releases_vote(kind):
    async def scene():
        async with Fleet(*"ab") as fleet:
            response = await fleet.fleets["a"].channel.request("b", PeerRequest(0, kind, SPACE, b"key", token=1), 20.0)
            assert response.outcome == NOT_OWNER

    run(scene())


def test_a_drain_hands_over_many_pages_to_the_agent_that_stays():
    async def scene():
        async with Fleet(*"abc") as fleet:
            things = {b"%d" % number: bytes(300_000 if number < 30 else 1) for number in range(2_000)}
            fleet.peer_stores["a"].things.update(things)
            for name in "ba":
                fleet.fleets[name].withdraw()
            assert await fleet.fleets["a"].hand_over()
            assert fleet.peer_stores["c"].things == things

    run(scene())


def test_a_drain_gives_up_on_an_owner_that_does_not_respond(monkeypatch):
    monkeypatch.setattr(records, "STALLED_S", 0.0)

    async def scene():
        async with Fleet(*"ab") as fleet:
            fleet.peer_stores["a"].things[b"key"] = b"value"
            await fleet.fleets["b"].channel.stop()
            fleet.fleets["a"].withdraw()
            assert not await fleet.fleets["a"].hand_over()

    run(scene())
