"""Redis key names, and the binary layout of record headers and leases. `scripts` implements the same layout in Lua.

A record's first octets: 0xD0, format, flags, reserved; then its version from the fifth on, as `core.objects.version` lays it out. While
a lease stands, what is under the key is

    0   0xD1
    1   token, u64 big-endian
    9   until when, Redis's wall clock in ms since 1970, u64 big-endian
    17  the record that is kept behind it, or nothing

One key for both, and not a second one for the lease: of two keys, one of which is missing, Redis Cluster answers TRYAGAIN for as long
as their slot moves, and here one nearly always is.
"""

from struct import Struct
from typing import Final

from agent.runtime.redis.interfaces import Key

MAGIC: Final = 0xD0
FORMAT: Final = 1
TOMBSTONE: Final = 0x01
"""Bit of the flags."""
LEASE_MAGIC: Final = 0xD1
LEASE_MS_MAX: Final = 600_000
"""Of a lease that would last longer, the octets are somebody else's, or a clock jumped: it is none."""
FLAGS_AT: Final = 2
STAMP_AT: Final = 4
STAMP_BYTES: Final = 8
ORIGIN_AT: Final = 14

_LEASE: Final = Struct(">BQQ")
LEASE_BYTES: Final = _LEASE.size


def rank(record: bytes) -> tuple[bytes, bytes] | None:
    """(newest stamp, origin) as octets, which order as `Version.rank` does; None where these are no record's octets."""
    if len(record) <= ORIGIN_AT or record[0] != MAGIC or record[1] != FORMAT:
        return None
    end = ORIGIN_AT + 1 + record[ORIGIN_AT]
    return (record[STAMP_AT : STAMP_AT + STAMP_BYTES], record[ORIGIN_AT + 1 : end]) if end <= len(record) else None


def is_tombstone(record: bytes) -> bool:
    return record[FLAGS_AT] & TOMBSTONE != 0


def leased(token: int, until_ms: int, behind: bytes) -> bytes:
    """A lease with what is kept behind it."""
    return _LEASE.pack(LEASE_MAGIC, token, until_ms) + behind


def split(value: bytes) -> tuple[int, int, bytes]:
    """(token, until_ms, record) of what is under a key; token 0: no lease."""
    if len(value) >= LEASE_BYTES and value[0] == LEASE_MAGIC:
        _, token, until_ms = _LEASE.unpack_from(value)
        return token, until_ms, value[LEASE_BYTES:]
    return 0, 0, value


def record_in(value: bytes | None) -> bytes | None:
    """The record under a key, a lease before it or not."""
    if value is None or not value or value[0] != LEASE_MAGIC:
        return value
    return value[LEASE_BYTES:] or None


def escaped(data: bytes) -> bytes:
    """With the octets that mean something in a key's text percent-encoded."""
    if b"%" in data or b"{" in data or b"}" in data:
        return data.replace(b"%", b"%25").replace(b"{", b"%7B").replace(b"}", b"%7D")
    return data


def unescaped(data: bytes) -> bytes:
    """What `escaped` was given."""
    return data.replace(b"%7B", b"{").replace(b"%7D", b"}").replace(b"%25", b"%") if b"%" in data else data


class KeyLayout:
    """The names of what a tier has in Redis. The hash tag of a record is its whole key."""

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
        """Of which record `name` is the name; None: it is another's."""
        head = self._prefix + b":o:"
        if not name.startswith(head) or not name.endswith(b"}"):
            return None
        namespace, brace, key = name[len(head) : -1].partition(b":{")
        # The `:{` is the first `{`: those of the namespace are escaped.
        return Key(unescaped(namespace).decode("utf-8", "replace"), unescaped(key)) if brace else None

    def tag(self, namespace: str, tag: str) -> bytes:
        return b"%s:t:{%s:%s}" % (self._prefix, escaped(namespace.encode()), escaped(tag.encode()))

    def purge_ledger(self, namespace: str) -> bytes:
        return b"%s:p:{%s}" % (self._prefix, escaped(namespace.encode()))

    @property
    def stream(self) -> bytes:
        """Where regions tell each other of their writes."""
        return self._prefix + b":s"

    @property
    def far(self) -> bytes:
        """How the keys begin under which a region's agents agree on who reads that stream."""
        return self._prefix + b":far"

    def probe(self, number: int) -> bytes:
        """A key that probes write and read."""
        return b"%s:probe:%d" % (self._prefix, number)


NAMESPACES_MAX: Final = 4096
"""Whose first half of a key is remembered."""
