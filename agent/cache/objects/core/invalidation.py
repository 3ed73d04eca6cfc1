"""Encodes object invalidations as gossip messages (kind, host, value). The host is the namespace.

- `object`: the value is the write's version (`version.encode`), then the key. If it announces or withdraws a loaded value, the
  version's origin is `LOAD_ORIGIN`.
- `objects`: the value is a stamp (u64 big-endian), then an optional tag. It invalidates matching objects written up to that stamp. Stamp 0
  means that the affected keys are unknown, so all cached objects must be revalidated.

A gossip message that is not `soft` is one that `is_for_tiers`.
"""

from struct import Struct
from typing import Final

from agent.cache.http.outbox import Outbox
from agent.cache.objects.core import version as v
from agent.cache.objects.core.version import Version, VersionError
from agent.cluster.gossip.invalidation import SUBJECT_BYTES_MAX

OBJECT: Final = "object"
OBJECTS: Final = "objects"
KINDS: Final = (OBJECT, OBJECTS)
BACKLOG_MAX: Final = 8_192
"""Beyond this many in the outbox, a purge replaces those of the busiest namespace. Only writers that do not wait get this far."""
LOAD_ORIGIN: Final = "!"
"""It ranks below every agent's name, so the message spares the value that it announces."""
_STAMP: Final = Struct(">Q")


class Invalidation:
    """A write of `key` with `version` or, if that is None, a purge of the namespace or `tag` at `stamp`."""

    __slots__ = ("affinity", "is_for_tiers", "is_load", "key", "namespace", "stamp", "tag", "version")

    def __init__(self, namespace: str, key: bytes, version: Version | None, stamp: int = 0, tag: bytes = b"") -> None:
        self.namespace = namespace
        self.key = key
        self.version = version
        self.stamp = stamp
        self.tag = tag
        self.affinity = ""
        """Of the written object. Only the stream between regions carries it."""
        self.is_for_tiers = False
        """Whether the agents that receive it by gossip must also write it to their tiers."""
        self.is_load = False
        """Whether it concerns only a loaded value, so that the application's data has not changed. Only gossip carries it."""

    @property
    def newest(self) -> int:
        """The stamp of the write or the purge."""
        return self.version.newest if self.version is not None else self.stamp


def fits(message: Invalidation) -> bool:
    """Return whether gossip can carry the invalidation."""
    _, host, value = encode(message)
    return len(host) + len(value) <= SUBJECT_BYTES_MAX


def widened(message: Invalidation) -> Invalidation:
    """Return a purge of the namespace that covers everything that the invalidation does."""
    stamp = message.version.newest - 1 if message.version is not None else message.stamp
    purge = Invalidation(message.namespace, b"", None, stamp)
    purge.is_for_tiers = message.is_for_tiers
    return purge


def outbox() -> Outbox[Invalidation]:
    """Return a queue for the invalidations of single keys."""
    return Outbox(_merged, widened, BACKLOG_MAX)


def _merged(queued: Invalidation, added: Invalidation) -> Invalidation:
    newest = added if added.newest >= queued.newest else queued
    newest.is_for_tiers = added.is_for_tiers or queued.is_for_tiers
    newest.is_load = added.is_load and queued.is_load
    return newest


def encode(message: Invalidation) -> tuple[str, bytes, bytes]:
    """Encode an invalidation as (kind, host, value)."""
    if message.version is not None:
        version = Version(message.version.stamps, LOAD_ORIGIN) if message.is_load else message.version
        return OBJECT, message.namespace.encode(), v.encode(version) + message.key
    return OBJECTS, message.namespace.encode(), _STAMP.pack(message.stamp) + message.tag


def decode(kind: str, host: bytes, value: bytes) -> Invalidation:
    """Decode an invalidation. Raises VersionError if it is malformed."""
    try:
        namespace = host.decode()
    except UnicodeDecodeError:
        raise VersionError("the namespace is not valid UTF-8") from None
    if kind == OBJECT:
        version, end = v.decode(value)
        message = Invalidation(namespace, value[end:], version)
        message.is_load = version.origin == LOAD_ORIGIN
        return message
    if kind != OBJECTS or len(value) < _STAMP.size:
        raise VersionError(f"unknown object invalidation: {kind}, {len(value)} bytes")
    return Invalidation(namespace, b"", None, _STAMP.unpack_from(value)[0], value[_STAMP.size :])
