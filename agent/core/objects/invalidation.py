"""Encodes object invalidations as gossip messages (kind, host, value).

object   host: the namespace; value: the write's version (`version.encode`), then the key
objects  host: the namespace; value: a stamp, u64 big-endian, then a tag or nothing. What was written up to the stamp, and has the
         tag, is void; stamp 0: nothing is known of single keys, all that is held is to be validated
"""

from struct import Struct
from typing import Final

from agent.core.objects import version as v
from agent.core.objects.version import Version, VersionError

OBJECT: Final = "object"
OBJECTS: Final = "objects"
KINDS: Final = (OBJECT, OBJECTS)
_STAMP: Final = Struct(">Q")


class Invalidation:
    """One thing that was told. version: of a write of `key`; None: a purge of the namespace (of `tag`, where there is one) at `stamp`."""

    __slots__ = ("key", "namespace", "stamp", "tag", "version")

    def __init__(self, namespace: str, key: bytes, version: Version | None, stamp: int = 0, tag: bytes = b"") -> None:
        self.namespace = namespace
        self.key = key
        self.version = version
        self.stamp = stamp
        self.tag = tag


def say(word: Invalidation) -> tuple[str, bytes, bytes]:
    """Kind, host and value."""
    if word.version is not None:
        return OBJECT, word.namespace.encode(), v.encode(word.version) + word.key
    return OBJECTS, word.namespace.encode(), _STAMP.pack(word.stamp) + word.tag


def hear(kind: str, host: bytes, value: bytes) -> Invalidation:
    """What `say` said. VersionError: it is nothing of the kind."""
    try:
        namespace = host.decode()
    except UnicodeDecodeError:
        raise VersionError("the namespace is not valid UTF-8") from None
    if kind == OBJECT:
        version, end = v.decode(value)
        return Invalidation(namespace, value[end:], version)
    if kind != OBJECTS or len(value) < _STAMP.size:
        raise VersionError(f"unknown object invalidation: {kind}, {len(value)} bytes")
    return Invalidation(namespace, b"", None, _STAMP.unpack_from(value)[0], value[_STAMP.size :])
