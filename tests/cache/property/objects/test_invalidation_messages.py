"""Object invalidation messages: round trips and arbitrary bytes."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from agent.cache.objects.core import invalidation
from agent.cache.objects.core.invalidation import Invalidation
from agent.cache.objects.core.version import VersionError, first
from agent.cluster.gossip.invalidation import OBJECT_KINDS

NAMES = st.text(st.characters(exclude_categories=("Cs",)), max_size=20)


@given(NAMES, st.binary(max_size=40), st.integers(1, (1 << 64) - 1))
def test_write_round_trips(namespace: str, key: bytes, stamp: int) -> None:
    heard = invalidation.decode(*invalidation.encode(Invalidation(namespace, key, first("eu", stamp, "a"))))
    assert (heard.namespace, heard.key, heard.version) == (namespace, key, first("eu", stamp, "a"))


@given(NAMES, st.binary(max_size=40), st.integers(0, (1 << 64) - 1))
def test_purge_round_trips(namespace: str, tag: bytes, stamp: int) -> None:
    heard = invalidation.decode(*invalidation.encode(Invalidation(namespace, b"", None, stamp, tag)))
    assert (heard.namespace, heard.version, heard.stamp, heard.tag) == (namespace, None, stamp, tag)


@given(st.sampled_from([*invalidation.KINDS, "url"]), st.binary(max_size=12), st.binary(max_size=60))
@example("objects", b"n", b"1234567")
@example("object", b"\xff", b"")
def test_arbitrary_bytes_decode_or_raise_version_error(kind: str, host: bytes, value: bytes) -> None:
    try:
        heard = invalidation.decode(kind, host, value)
    except VersionError:
        return
    assert invalidation.encode(heard) == (kind, host, value)


def test_gossip_carries_these_kinds() -> None:
    assert OBJECT_KINDS == invalidation.KINDS
    with pytest.raises(VersionError):
        invalidation.decode("fence", b"", b"")
