"""Lua in Redis and Python order two records as their versions do."""

import asyncio
from collections.abc import Iterator
from itertools import pairwise

import pytest
import redis
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.cache.objects.core.version import Version, encode
from agent.cache.redis import layout
from agent.cache.redis.scripts import _COMMON
from tests.harness.budget import examples
from tests.harness.redis.leases import split
from tests.harness.redis.memory_tier import MemoryTier
from tests.harness.redis.servers import RedisServer
from tests.harness.redis.tiers import new_key, record

pytestmark = pytest.mark.xdist_group("redis tiers")

ORDER = _COMMON + "return above(ARGV[1], ARGV[2])"
"""Compares two records' ranks: 1, 0 or -1."""
STAMPS = st.one_of(
    st.integers(1, (1 << 64) - 1),
    st.sampled_from([1, (1 << 32) - 1, 1 << 32, (1 << 53) - 1, 1 << 53, (1 << 53) + 1, (1 << 63) - 1, 1 << 63, (1 << 64) - 1]),
)
ORIGINS = st.one_of(
    st.text(st.characters(min_codepoint=1, exclude_categories=["Cs"]), min_size=1, max_size=12),
    st.sampled_from(["a", "A", "aa", "ä", "z", "Z"]),
)
VERSIONS = st.builds(Version, st.dictionaries(st.sampled_from(["eu", "us", ""]), STAMPS, min_size=1).map(dict.items), ORIGINS)


@pytest.fixture(scope="module")
def server() -> Iterator[redis.Redis]:
    with RedisServer() as one, redis.Redis(host=one.host, port=one.port) as client:
        yield client


@settings(max_examples=examples(40))
@given(st.lists(VERSIONS, min_size=2, max_size=30))
def test_lua_and_python_order_versions_alike(server: redis.Redis, versions: list[Version]) -> None:
    versions = versions + [Version(one.stamps, other.origin) for one, other in pairwise(versions)]
    pairs = [*pairwise(versions), *((one, one) for one in versions[:3])]
    pipe = server.pipeline(transaction=False)
    for one, other in pairs:
        pipe.eval(ORDER, 0, record(one), record(other))
    for (one, other), order in zip(pairs, pipe.execute(), strict=True):
        expected = (one.rank > other.rank) - (one.rank < other.rank)
        assert order == expected, (one, other)
        left, right = layout.rank(record(one)), layout.rank(record(other))
        assert left is not None and right is not None
        assert (left > right) - (left < right) == expected


@given(st.permutations([1, 2, 3, 4, 5]))
def test_newest_write_wins_in_any_order(order: list[int]) -> None:
    async def write() -> None:
        tier, key = MemoryTier(), new_key()
        for stamp in order:
            await tier.put(key, record(Version((("eu", stamp),), "web"), b"%d" % stamp), 0)
        assert await tier.get(key) == record(Version((("eu", 5),), "web"), b"5")

    asyncio.run(write())


@given(st.binary(max_size=80))
def test_arbitrary_bytes_have_a_rank_or_none(octets: bytes) -> None:
    layout.rank(octets)
    token, until_ms, rest = split(octets)
    assert octets.endswith(rest) and (token or until_ms or rest == octets or octets[:1] == b"\xd1")


@given(VERSIONS, st.integers(1, (1 << 64) - 1), st.integers(0, (1 << 64) - 1))
def test_lease_is_distinguished_from_its_record(version: Version, token: int, until_ms: int) -> None:
    behind = record(version)
    assert split(layout.leased(token, until_ms, behind)) == (token, until_ms, behind)
    assert layout.record_in(layout.leased(token, until_ms, behind)) == behind
    assert layout.record_in(layout.leased(token, until_ms, b"")) is None
    assert behind[4:].startswith(encode(version))


NAMES = st.text(st.sampled_from("ab:{}%é"), max_size=6)
OCTETS = st.text(st.sampled_from("ab:{}%é"), max_size=6).map(str.encode)


@given(OCTETS, NAMES, OCTETS, NAMES)
def test_no_two_keys_share_a_name(key: bytes, namespace: str, other_key: bytes, other_namespace: str) -> None:
    names = layout.KeyLayout("pf")
    same = (namespace, key) == (other_namespace, other_key)
    assert (names.record(namespace, key) == names.record(other_namespace, other_key)) is same
