"""The tier contract, in memory and on standalone, Sentinel and Cluster Redis."""

import asyncio
import contextlib
import time
from collections.abc import Iterator

import pytest

from agent.cache.objects.core import record as records
from agent.cache.redis.interfaces import ABSENT, LOG_END, Continuity, Found, Key, Leased, Mismatch, Older, Purge, Stored, Tier, Void, Wait
from agent.cache.redis.tier import RedisTier
from agent.core.clocks.hybrid import make
from tests.harness.redis.leases import split
from tests.harness.redis.memory_tier import MemoryTier
from tests.harness.redis.servers import RedisCluster, RedisSentinel, RedisServer
from tests.harness.redis.tiers import TierRig, new_key, record, settings, started, version

pytestmark = pytest.mark.xdist_group("redis tiers")

LONG_MS = 60_000


async def _memory() -> Tier:
    return MemoryTier()


async def _raw_memory(tier: Tier, key: Key, data: bytes) -> None:
    assert isinstance(tier, MemoryTier)
    tier.set_raw(key, data)


async def _raw_redis(tier: Tier, key: Key, data: bytes) -> None:
    assert isinstance(tier, RedisTier)
    name = tier.names.record(*key)
    await tier.client.call(name, ("SET", name, data), True)


@pytest.fixture(scope="module", params=["memory", "standalone", "sentinel", "cluster"])
def rig(request: pytest.FixtureRequest) -> Iterator[TierRig]:
    kinds = {"standalone": RedisServer, "sentinel": RedisSentinel, "cluster": RedisCluster}
    with contextlib.ExitStack() as stack:
        if request.param == "memory":
            made = TierRig(_memory, _raw_memory)
        else:
            servers = stack.enter_context(kinds[request.param]())
            made = TierRig(lambda: started(settings(servers)), _raw_redis)
        stack.callback(made.close)
        yield made


def test_get_returns_the_stored_record_or_none(rig: TierRig) -> None:
    key, other = new_key(), new_key()
    assert rig.run(rig.tier.get(key)) is None
    assert rig.run(rig.tier.put(key, record(version(1), b"value"), LONG_MS)) == Stored()
    assert rig.run(rig.tier.get(key)) == record(version(1), b"value")
    assert rig.run(rig.tier.get_many([other, key])) == [None, record(version(1), b"value")]
    assert rig.run(rig.tier.get_many([])) == []


@pytest.mark.parametrize("octets", [b"", b"\x00\xff\r\n", b"a{b}c%7D", b"{}", "fräulein".encode(), b"x" * 2000])
def test_binary_keys_do_not_collide(rig: TierRig, octets: bytes) -> None:
    namespace = new_key().key.decode()
    keys = [Key(namespace, octets), Key(namespace + "{", octets), Key(namespace, octets + b"}"), Key(namespace + ":{", octets)]
    for at, key in enumerate(keys):
        assert rig.run(rig.tier.put(key, record(version(1), b"%d" % at), LONG_MS)) == Stored()
    assert rig.run(rig.tier.get_many(keys)) == [record(version(1), b"%d" % at) for at in range(len(keys))]


def test_an_older_record_never_replaces_a_newer_one(rig: TierRig) -> None:
    key = new_key()
    newest = record(version(5, "web-2"), b"newest")
    assert rig.run(rig.tier.put(key, newest, LONG_MS)) == Stored()
    assert rig.run(rig.tier.put(key, record(version(4, "web-9")), LONG_MS)) == Older(newest)
    assert rig.run(rig.tier.put(key, record(version(5, "web-1")), LONG_MS)) == Older(newest), "of one stamp the lower origin"
    assert rig.run(rig.tier.put(key, newest, LONG_MS)) == Stored(), "the same write again"
    assert rig.run(rig.tier.put(key, record(version(5, "web-20"), b"higher"), LONG_MS)) == Stored()
    assert rig.run(rig.tier.get(key)) == record(version(5, "web-20"), b"higher")


def test_tombstone_hides_only_older_records(rig: TierRig) -> None:
    key = new_key()
    tomb = record(version(3), tombstone=True)
    assert rig.run(rig.tier.put(key, record(version(2)), LONG_MS)) == Stored()
    assert rig.run(rig.tier.delete(key, tomb, LONG_MS)) == Stored()
    assert rig.run(rig.tier.get(key)) == tomb
    assert rig.run(rig.tier.put(key, record(version(1)), LONG_MS)) == Older(tomb)
    assert rig.run(rig.tier.put(key, record(version(4), b"again"), LONG_MS)) == Stored()
    assert rig.run(rig.tier.delete(key, tomb, LONG_MS)) == Older(record(version(4), b"again"))


def test_version_floor_gives_way_to_the_value_of_its_version(rig: TierRig) -> None:
    key = new_key()
    floor = records.encode(records.floor(version(3), 1000, LONG_MS))
    value = record(version(3))
    assert rig.run(rig.tier.delete(key, floor, LONG_MS)) == Stored()
    assert rig.run(rig.tier.put(key, record(version(2)), LONG_MS)) == Older(floor)
    assert rig.run(rig.tier.put(key, value, LONG_MS)) == Stored()
    assert rig.run(rig.tier.delete(key, floor, LONG_MS)) == Stored()
    assert rig.run(rig.tier.get(key)) == value


def test_first_miss_gets_the_lease_and_others_wait(rig: TierRig) -> None:
    key = new_key()
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS)) == Leased(7, None)
    waiting = rig.run(rig.tier.get_or_lease(key, 8, LONG_MS))
    assert isinstance(waiting, Wait) and 0 < waiting.left_ms <= LONG_MS and waiting.behind is None
    assert rig.run(rig.tier.get(key)) is None, "a lease is no record"
    assert rig.run(rig.tier.put(key, record(version(1), b"loaded"), LONG_MS, token=7)) == Stored()
    assert rig.run(rig.tier.get_or_lease(key, 8, LONG_MS)) == Found(record(version(1), b"loaded"))


def test_fill_without_its_lease_is_rejected(rig: TierRig) -> None:
    key = new_key()
    loaded = record(version(1), b"loaded")
    assert rig.run(rig.tier.put(key, loaded, LONG_MS, token=7)) == Void(), "it never had one"
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS)) == Leased(7, None)
    assert rig.run(rig.tier.put(key, loaded, LONG_MS, token=8)) == Void(), "another has it"
    written = record(version(2), b"written")
    assert rig.run(rig.tier.put(key, written, LONG_MS)) == Stored()
    assert rig.run(rig.tier.put(key, record(version(3)), LONG_MS, token=7)) == Void(), "a write ended it"
    assert rig.run(rig.tier.get(key)) == written


def test_a_delete_ends_a_lease_even_where_a_newer_record_stays(rig: TierRig) -> None:
    key = new_key()
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS)) == Leased(7, None)
    tomb = record(version(2), tombstone=True)
    assert rig.run(rig.tier.delete(key, tomb, LONG_MS)) == Stored()
    assert rig.run(rig.tier.put(key, record(version(9)), LONG_MS, token=7)) == Void()
    kept = record(version(5), b"kept")
    assert rig.run(rig.tier.put(key, kept, LONG_MS)) == Stored()
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS, seen=version(5))) == Leased(7, kept)
    assert rig.run(rig.tier.delete(key, tomb, LONG_MS)) == Older(kept)
    assert rig.run(rig.tier.put(key, record(version(9)), LONG_MS, token=7)) == Void()
    assert rig.run(rig.tier.get(key)) == kept


def test_fill_must_be_newer_than_the_tombstone(rig: TierRig) -> None:
    key = new_key()
    tomb = record(version(3), tombstone=True)
    rig.run(rig.tier.delete(key, tomb, LONG_MS))
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS)) == Leased(7, tomb)
    waiting = rig.run(rig.tier.get_or_lease(key, 8, LONG_MS))
    assert isinstance(waiting, Wait) and waiting.behind == tomb
    assert rig.run(rig.tier.get(key)) == tomb
    assert rig.run(rig.tier.put(key, record(version(2)), LONG_MS, token=7)) == Older(tomb)
    assert rig.run(rig.tier.get_or_lease(key, 9, LONG_MS)) == Leased(9, tomb), "a fill that came too late ended its lease"
    assert rig.run(rig.tier.put(key, record(version(4), b"new"), LONG_MS, token=9)) == Stored()
    assert rig.run(rig.tier.get(key)) == record(version(4), b"new")


def test_a_stale_record_stays_readable_while_one_loads_it_again(rig: TierRig) -> None:
    key = new_key()
    stale = record(version(1), b"stale")
    rig.run(rig.tier.put(key, stale, LONG_MS))
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS)) == Found(stale)
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS, seen=version(1))) == Leased(7, stale)
    assert rig.run(rig.tier.get_or_lease(key, 8, LONG_MS)) == Found(stale)
    waiting = rig.run(rig.tier.get_or_lease(key, 8, LONG_MS, seen=version(1)))
    assert isinstance(waiting, Wait) and waiting.behind == stale
    assert rig.run(rig.tier.get(key)) == stale
    fresh = record(version(2), b"fresh")
    assert rig.run(rig.tier.put(key, fresh, LONG_MS, token=7)) == Stored()
    assert rig.run(rig.tier.get_or_lease(key, 8, LONG_MS, seen=version(1))) == Found(fresh), "another than the one that was seen"


def test_released_lease_passes_to_the_next_caller(rig: TierRig) -> None:
    key = new_key()
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS)) == Leased(7, None)
    assert rig.run(rig.tier.release(key, 8)) is False
    assert rig.run(rig.tier.release(key, 7)) is True
    assert rig.run(rig.tier.release(key, 7)) is False
    assert rig.run(rig.tier.get_or_lease(key, 8, LONG_MS)) == Leased(8, None)


def test_a_lease_ends_by_itself(rig: TierRig) -> None:
    key, behind = new_key(), new_key()
    tomb = record(version(3), tombstone=True)
    rig.run(rig.tier.delete(behind, tomb, LONG_MS))
    for asked, kept in ((key, None), (behind, tomb)):
        assert rig.run(rig.tier.get_or_lease(asked, 7, 1)) == Leased(7, kept)
        for _ in range(10_000):
            answer = rig.run(rig.tier.get_or_lease(asked, 8, LONG_MS))
            if isinstance(answer, Leased):
                break
        assert answer == Leased(8, kept)
        assert rig.run(rig.tier.put(asked, record(version(9)), LONG_MS, token=7)) == Void()


def test_a_lease_is_renewed_until_it_is_used(rig: TierRig) -> None:
    tier, key = rig.tier, new_key()
    if not isinstance(tier, RedisTier):
        pytest.skip("memory needs none")

    async def until() -> int:
        name = tier.names.record(*key)
        return split(await tier.client.call(name, ("GET", name), False))[1]

    async def whole() -> None:
        assert await tier.get_or_lease(key, 7, 600_000) == Leased(7, None)
        first = await until()
        async with asyncio.timeout(60):
            while await until() <= first:  # noqa: ASYNC110 - what is waited for stands in Redis
                await asyncio.sleep(0.01)
        assert isinstance(await tier.get_or_lease(key, 8, LONG_MS), Wait)
        assert len(tier.holding) == 1
        assert await tier.put(key, record(version(1)), LONG_MS, token=7) == Stored()
        assert len(tier.holding) == 0
        assert await tier.get_or_lease(key, 9, 600_000, seen=version(1)) == Leased(9, record(version(1)))
        await tier.delete(key, record(version(2), tombstone=True), LONG_MS)
        async with asyncio.timeout(60):
            while len(tier.holding):  # noqa: ASYNC110 - a renewal finds that a write has ended it
                await asyncio.sleep(0.01)
        assert await tier.put(key, record(version(3)), LONG_MS, token=9) == Void()

    rig.run(whole())


def test_compare_and_set(rig: TierRig) -> None:
    key = new_key()
    one, two, three = (record(version(at), b"%d" % at) for at in (1, 2, 3))
    assert rig.run(rig.tier.put(key, two, LONG_MS, expect=version(1))) == Mismatch(None)
    assert rig.run(rig.tier.put(key, one, LONG_MS, expect=ABSENT)) == Stored()
    assert rig.run(rig.tier.put(key, two, LONG_MS, expect=ABSENT)) == Mismatch(one)
    assert rig.run(rig.tier.put(key, three, LONG_MS, expect=version(2))) == Mismatch(one)
    assert rig.run(rig.tier.put(key, two, LONG_MS, expect=version(1))) == Stored()
    tomb = record(version(3), tombstone=True)
    rig.run(rig.tier.delete(key, tomb, LONG_MS))
    assert rig.run(rig.tier.put(key, record(version(4)), LONG_MS, expect=version(3))) == Mismatch(tomb), "a tombstone is absence"
    assert rig.run(rig.tier.put(key, two, LONG_MS, expect=ABSENT)) == Older(tomb)
    assert rig.run(rig.tier.put(key, record(version(4)), LONG_MS, expect=ABSENT)) == Stored()


def test_compare_and_set_sees_through_a_lease(rig: TierRig) -> None:
    key = new_key()
    rig.run(rig.tier.get_or_lease(key, 7, LONG_MS))
    assert rig.run(rig.tier.put(key, record(version(1)), LONG_MS, expect=ABSENT)) == Stored()
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS, seen=version(1))) == Leased(7, record(version(1)))
    assert rig.run(rig.tier.put(key, record(version(3)), LONG_MS, expect=version(2))) == Mismatch(record(version(1)))
    assert rig.run(rig.tier.put(key, record(version(3)), LONG_MS, token=7)) == Stored(), "what came to nothing ended no lease"


def test_record_expires_after_its_ttl(rig: TierRig) -> None:
    brief, forever = new_key(), new_key()
    rig.run(rig.tier.put(brief, record(version(1)), 1))
    rig.run(rig.tier.put(forever, record(version(1)), 0))
    for _ in range(10_000):
        if rig.run(rig.tier.get(brief)) is None:
            break
    assert rig.run(rig.tier.get(brief)) is None
    assert rig.run(rig.tier.get(forever)) == record(version(1))


NO_RECORDS = [b"", b"hello", b"\xd0", b"\xd0\x02" + b"\x00" * 40, record(version(1))[:18], b"\xd1", b"\xd1" + b"\x01" * 20]


@pytest.mark.parametrize("octets", NO_RECORDS)
def test_corrupt_record_is_returned_and_blocks_nothing(rig: TierRig, octets: bytes) -> None:
    key = new_key()
    rig.put_raw(key, octets)
    assert rig.run(rig.tier.get(key)) == (octets if octets[:1] != b"\xd1" else octets[17:] or None), "who reads it says so, and drops it"
    answer = rig.run(rig.tier.get_or_lease(key, 7, LONG_MS))
    assert isinstance(answer, Leased) and answer.behind is None
    assert rig.run(rig.tier.put(key, record(version(1)), LONG_MS, token=7)) == Stored()
    rig.put_raw(key, octets)
    assert rig.run(rig.tier.put(key, record(version(1)), LONG_MS)) == Stored()
    rig.put_raw(key, octets)
    rig.run(rig.tier.drop(key))
    assert rig.run(rig.tier.get(key)) is None


def test_batches(rig: TierRig) -> None:
    keys = [new_key() for _ in range(300)]
    newer = record(version(9), b"newer")
    rig.run(rig.tier.put(keys[7], newer, LONG_MS))
    answers = rig.run(rig.tier.put_many([(key, record(version(at + 1), b"%d" % at), LONG_MS) for at, key in enumerate(keys)]))
    assert answers == [Older(newer) if at == 7 else Stored() for at in range(300)]
    expected = [newer if at == 7 else record(version(at + 1), b"%d" % at) for at in range(300)]
    assert rig.run(rig.tier.get_many(keys)) == expected
    assert rig.run(rig.tier.get_many(keys[::-1])) == expected[::-1]


def test_the_stamp_of_a_tag_only_rises(rig: TierRig) -> None:
    name = new_key().key.decode()
    assert rig.run(rig.tier.last_purges("ns", [name])).stamps == [0]
    high = (1 << 63) + 12345
    for stamp in (5, high, 6, high - 1):
        rig.run(rig.tier.append_purges("ns", [Purge(name, stamp)], LONG_MS))
    assert rig.run(rig.tier.last_purges("ns", ["other", name])).stamps == [0, high]
    assert rig.run(rig.tier.last_purges("ns2", [name])).stamps == [0]


def test_the_purge_log_lists_purges_once_in_order_of_arrival(rig: TierRig) -> None:
    namespace = new_key().key.decode()
    now = make(int(time.time() * 1000))
    first, delayed, widest = Purge("a", now), Purge("\xe9", now - make(5000)), Purge("", now + 1)
    assert rig.run(rig.tier.read_purges(namespace, LOG_END)).position == 0
    rig.run(rig.tier.append_purges(namespace, [first], LONG_MS))
    page = rig.run(rig.tier.read_purges(namespace, 0))
    assert (page.purges, page.continuity) == ([first], Continuity.COMPLETE)
    rig.run(rig.tier.append_purges(namespace, [delayed, first, widest], LONG_MS, relayed=7))
    page = rig.run(rig.tier.read_purges(namespace, page.position))
    assert (page.purges, page.continuity, page.relayed) == ([delayed, widest], Continuity.COMPLETE, 7)
    assert rig.run(rig.tier.read_purges(namespace, page.position)).purges == []
    assert rig.run(rig.tier.read_purges(namespace, page.position + 1)).continuity is Continuity.LOST


def test_a_large_record(rig: TierRig) -> None:
    key = new_key()
    large = record(version(1), bytes(range(256)) * 8192)
    assert rig.run(rig.tier.put(key, large, LONG_MS)) == Stored()
    assert rig.run(rig.tier.get_or_lease(key, 7, LONG_MS)) == Found(large)


def test_put_rejects_invalid_records(rig: TierRig) -> None:
    with pytest.raises(ValueError, match="not a record"):
        rig.run(rig.tier.put(new_key(), b"hello", LONG_MS))
