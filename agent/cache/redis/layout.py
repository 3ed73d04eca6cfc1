"""Redis key names, and the binary layout of record headers and leases. `scripts` implements the same layout in Lua.

A record starts with four bytes (0xD0, format, flags, reserved), followed by its version in the `agent.cache.objects.core.version` layout.
While a lease is held, the key's value is:

    0   0xD1
    1   token, u64 big-endian
    9   expiry on Redis's wall clock in ms since 1970, u64 big-endian
    17  the previous record, if any

The lease shares the record's key. With two keys, one would nearly always be missing, and Redis Cluster would then reply TRYAGAIN throughout
a slot migration.
"""

from struct import Struct
from typing import Final

from agent.cache.redis.interfaces import Key

MAGIC: Final = 0xD0
FORMAT: Final = 1
TOMBSTONE: Final = 0x01
"""A flag bit."""
LEASE_MAGIC: Final = 0xD1
LEASE_MS_MAX: Final = 600_000
"""A lease that expires further ahead is ignored: it is foreign data or the result of a clock jump."""
TOMBSTONE_MS: Final = 600_000
"""How long a deletion is remembered, so that a delayed older write cannot undo it. It exceeds the time that a write can be in flight."""
FLAGS_AT: Final = 2
STAMP_AT: Final = 4
STAMP_BYTES: Final = 8
ORIGIN_AT: Final = 14

_LEASE: Final = Struct(">BQQ")
LEASE_BYTES: Final = _LEASE.size


def rank(record: bytes) -> tuple[bytes, bytes] | None:
    """Return (newest stamp, origin) as bytes that sort like `Version.rank`, or None if the record is malformed."""
    if len(record) <= ORIGIN_AT or record[0] != MAGIC or record[1] != FORMAT:
        return None
    end = ORIGIN_AT + 1 + record[ORIGIN_AT]
    return (record[STAMP_AT : STAMP_AT + STAMP_BYTES], record[ORIGIN_AT + 1 : end]) if end <= len(record) else None


def stamp(record: bytes) -> int:
    """Return the stamp of the write."""
    return int.from_bytes(record[STAMP_AT : STAMP_AT + STAMP_BYTES], "big")


def is_tombstone(record: bytes) -> bool:
    return record[FLAGS_AT] & TOMBSTONE != 0


def leased(token: int, until_ms: int, behind: bytes) -> bytes:
    """Encode a lease that wraps the previous record."""
    return _LEASE.pack(LEASE_MAGIC, token, until_ms) + behind


def record_in(value: bytes | None) -> bytes | None:
    """Return the record in a stored value, unwrapping any lease."""
    if value is None or not value or value[0] != LEASE_MAGIC:
        return value
    return value[LEASE_BYTES:] or None


def escaped(data: bytes) -> bytes:
    """Percent-encode the bytes that are special in key names."""
    if b"%" in data or b"{" in data or b"}" in data:
        return data.replace(b"%", b"%25").replace(b"{", b"%7B").replace(b"}", b"%7D")
    return data


def unescaped(data: bytes) -> bytes:
    """Reverse `escaped`."""
    return data.replace(b"%7B", b"{").replace(b"%7D", b"}").replace(b"%25", b"%") if b"%" in data else data


class KeyLayout:
    """Builds a tier's Redis key names. A record's hash tag is its whole key."""

    def __init__(self, prefix: str) -> None:
        self._prefix = escaped(prefix.encode())
        self._heads: dict[str, bytes] = {}

    def record(self, namespace: str, key: bytes) -> bytes:
        head = self._heads.get(namespace)
        if head is None:
            head = self._prefix + b":o:" + escaped(namespace.encode()) + b":{"
            if len(self._heads) < NAMESPACES_MAX:
                self._heads[namespace] = head
        return head + escaped(key) + b"}"

    def key(self, name: bytes) -> Key | None:
        """Parse a record's Redis key, or return None for any other key."""
        head = self._prefix + b":o:"
        if not name.startswith(head) or not name.endswith(b"}"):
            return None
        namespace, brace, key = name[len(head) : -1].partition(b":{")
        # The `:{` is the first `{`: those of the namespace are escaped.
        return Key(unescaped(namespace).decode("utf-8", "replace"), unescaped(key)) if brace else None

    def tag(self, namespace: str, tag: str) -> bytes:
        return b"%s:t:{%s:%s}" % (self._prefix, escaped(namespace.encode()), escaped(tag.encode()))

    def newest(self, namespace: str) -> bytes:
        """The key of the namespace's highest stamp that was ahead of the server's clock."""
        return b"%s:n:{%s}" % (self._prefix, escaped(namespace.encode()))

    def search_result(self, namespace: str) -> bytes:
        """The key that caches whether the namespace has records."""
        return b"%s:u:{%s}" % (self._prefix, escaped(namespace.encode()))

    @property
    def old_clients(self) -> bytes:
        """The key that caches whether an agent of 0.9 is connected."""
        return self._prefix + b":old"

    @property
    def plain_names_end(self) -> bytes:
        """The key with the Unix time, in milliseconds, at which all agents stop using the names that 0.9 knows."""
        return self._prefix + b":end"

    def limit(self, name: str, bucket: str) -> bytes:
        """The key of a shared rate limit's bucket."""
        return b"%s:l:{%s:%s}" % (self._prefix, escaped(name.encode()), escaped(bucket.encode()))

    def purge_ledger(self, namespace: str) -> bytes:
        return b"%s:p:{%s}" % (self._prefix, escaped(namespace.encode()))

    @property
    def stream(self) -> bytes:
        """The key of the cross-region invalidation stream."""
        return self._prefix + b":s"

    @property
    def consumer_prefix(self) -> bytes:
        """The prefix of the keys with which a region elects its stream consumer."""
        return self._prefix + b":far"

    def probe(self, number: int) -> bytes:
        """A key that probes write and read."""
        return b"%s:probe:%d" % (self._prefix, number)


NAMESPACES_MAX: Final = 4096
"""Maximum namespaces whose key prefix is memoized."""
