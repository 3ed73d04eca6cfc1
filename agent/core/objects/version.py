"""Version vectors that order the writes to a key across agents and regions.

A version is a vector: region → the hybrid logical stamp (`core.clocks.hybrid`) of that region's newest write that this value has seen
or replaced; and `origin`, the agent that wrote the value. A write takes a stamp above every stamp that its writer has seen of the key
(`succeed`), so the *rank* (newest stamp, origin) orders writes totally and never against causality: what has seen another value ranks
above it. Rank decides which value stays (last writer wins); the vector says whether the loser had been seen or was lost to a
concurrent write, which is counted.

On the wire, and in a record from its fifth octet on, so that a Lua script in Redis can compare ranks without parsing more:

    0   newest stamp, u64 big-endian
    8   length of the block that follows, u16 big-endian
    10  origin: length u8, 1…64 octets of UTF-8
    …   regions: count u8, then each in ascending order of its octets: length u8, 0…64 octets of UTF-8, stamp u64 big-endian

Numbers in Redis's Lua are doubles, and its `<` on strings follows the locale: compare stamps as two u32 (`struct.unpack('>I4I4', …)`),
origins octet by octet.
"""

from collections.abc import Iterable
from struct import Struct
from typing import Final
from urllib.parse import quote, unquote

from agent.core.clocks.hybrid import STAMP_MAX

BEFORE: Final = "before"
SAME: Final = "same"
AFTER: Final = "after"
CONCURRENT: Final = "concurrent"

NAME_BYTES_MAX: Final = 64
"""Of a region's and of an origin's name."""
REGIONS_MAX: Final = 32
"""In one vector. Cassandra's largest deployments span some ten; each costs every record some 15 octets."""
TEXT_LENGTH_MAX: Final = 4096

_HEAD: Final = Struct(">QH")
_STAMP: Final = Struct(">Q")
HEAD_BYTES: Final = 10


class VersionError(ValueError):
    """Octets or a text that are no version: from a client, a peer or Redis."""


class Version:
    """Immutable. stamps: pairs (region, stamp), ascending by region's octets, at least one; origin: who wrote the value."""

    __slots__ = ("newest", "origin", "stamps")

    def __init__(self, stamps: Iterable[tuple[str, int]], origin: str) -> None:
        pairs = tuple(sorted(stamps, key=_octets))
        _check(pairs, origin)
        self.stamps: Final = pairs
        self.origin: Final = origin
        self.newest: Final = max([stamp for _, stamp in pairs])
        """The write's own stamp: it is above all that the writer had seen."""

    @property
    def rank(self) -> tuple[int, bytes]:
        """Orders all writes of a key: the newest stamp, then the origin's octets."""
        return self.newest, self.origin.encode()

    def stamp(self, region: str) -> int:
        """0 where nothing of that region has been seen."""
        for name, stamp in self.stamps:
            if name == region:
                return stamp
        return 0

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Version) and self.stamps == other.stamps and self.origin == other.origin

    def __hash__(self) -> int:
        return hash((self.stamps, self.origin))

    def __repr__(self) -> str:
        return f"Version({text(self)})"


def first(region: str, stamp: int, origin: str) -> Version:
    """The version of a write by one who has seen no value of the key."""
    return Version(((region, stamp),), origin)


def succeed(seen: Version, region: str, stamp: int, origin: str) -> Version:
    """The version of a write in `region` by one who has seen `seen`: above it, however slow the writer's clock is."""
    stamps = dict(seen.stamps)
    stamps[region] = max(stamp, seen.newest + 1)
    return Version(stamps.items(), origin)


def descends(a: Version, b: Version) -> bool:
    """Whether the writer of `a` had seen, or its value has replaced, all that is in `b`."""
    return all(a.stamp(region) >= stamp for region, stamp in b.stamps)


def compare(a: Version, b: Version) -> str:
    """How `a` stands to `b` by causality: BEFORE, SAME, AFTER or CONCURRENT. Equal vectors of two origins (two agents of one region
    drew the same stamp) are concurrent; beyond that, stamps of one region are told apart only where they differ."""
    forward, backward = descends(a, b), descends(b, a)
    if forward and backward:
        return SAME if a.origin == b.origin else CONCURRENT
    if forward:
        return AFTER
    return BEFORE if backward else CONCURRENT


def wins(a: Version, b: Version) -> bool:
    """Whether the value of `a` is to stand where the value of `b` stands: it ranks above. Never so of one that `b` has seen."""
    return a.rank > b.rank


def covers(a: Version, b: Version) -> bool:
    """Whether who has seen the value of `a` needs the value of `b` no longer: it is the same write, or ranks above."""
    return a.rank >= b.rank


def join(a: Version, b: Version) -> Version:
    """Of the value that stays, once both are known: the winner's origin, and all that either has seen. Commutative, associative
    and idempotent for versions that writes made."""
    winner, loser = (a, b) if a.rank >= b.rank else (b, a)
    stamps = dict(loser.stamps)
    for region, stamp in winner.stamps:
        stamps[region] = max(stamp, stamps.get(region, 0))
    return Version(stamps.items(), winner.origin)


def encode(version: Version) -> bytes:
    """The octets of the layout above."""
    origin = version.origin.encode()
    parts = [bytes((len(origin),)), origin, bytes((len(version.stamps),))]
    for region, stamp in version.stamps:
        name = region.encode()
        parts += (bytes((len(name),)), name, _STAMP.pack(stamp))
    block = b"".join(parts)
    return _HEAD.pack(version.newest, len(block)) + block


def decode(data: bytes, start: int = 0) -> tuple[Version, int]:
    """The version that `encode` wrote at `start`, and where it ends. VersionError: anything else is there."""
    try:
        newest, length = _HEAD.unpack_from(data, start)
        at = start + HEAD_BYTES
        end = at + length
        if end > len(data):
            raise VersionError(f"truncated version: expected {length} bytes, found {len(data) - at}")
        origin, at = _name(data, at)
        count = data[at]
        at += 1
        stamps: list[tuple[str, int]] = []
        for _ in range(count):
            region, at = _name(data, at)
            (stamp,) = _STAMP.unpack_from(data, at)
            at += 8
            stamps.append((region, stamp))
    except VersionError:
        raise
    except Exception as error:  # struct.error, IndexError, UnicodeDecodeError: all say that the octets end or make no sense here
        raise VersionError(f"malformed version: {error}") from None
    version = Version(stamps, origin)
    if at != end or version.newest != newest or version.stamps != tuple(stamps):
        raise VersionError("a version whose parts contradict each other")
    return version, end


def text(version: Version) -> str:
    """For an ETag or a header: `eu=19a2f3b4c5d60000+us=19a2f3b4c5000001@web-7`, names percent-encoded, stamps in hexadecimal."""
    vector = "+".join([f"{quote(region, safe='')}={stamp:x}" for region, stamp in version.stamps])
    return f"{vector}@{quote(version.origin, safe='')}"


def parse(written: str) -> Version:
    """The version that `text` wrote. VersionError: it is none."""
    if len(written) > TEXT_LENGTH_MAX:
        raise VersionError(f"a version of more than {TEXT_LENGTH_MAX} characters")
    vector, at, origin = written.partition("@")
    stamps: list[tuple[str, int]] = []
    try:
        for part in vector.split("+"):
            region, _, stamp = part.rpartition("=")
            stamps.append((unquote(region, errors="strict"), int(stamp, 16)))
        version = Version(stamps, unquote(origin, errors="strict"))
    except VersionError:
        raise
    except ValueError:
        raise VersionError(f"{written!r:.80} is not a version") from None
    if not at or text(version) != written:
        raise VersionError(f"{written!r:.80} is not a version")
    return version


def _octets(pair: tuple[str, int]) -> bytes:
    try:
        return pair[0].encode()
    except UnicodeEncodeError:
        raise VersionError("the name cannot be encoded as UTF-8") from None


def _name(data: bytes, at: int) -> tuple[str, int]:
    end = at + 1 + data[at]
    if end > len(data):
        raise VersionError("a name that is cut off")
    return data[at + 1 : end].decode(), end


def _check(pairs: tuple[tuple[str, int], ...], origin: str) -> None:
    if not 1 <= len(pairs) <= REGIONS_MAX:
        raise VersionError(f"a version names 1 to {REGIONS_MAX} regions, not {len(pairs)}")
    previous: bytes | None = None
    for pair in pairs:
        name = _octets(pair)
        if len(name) > NAME_BYTES_MAX or name == previous:
            raise VersionError(f"the region {pair[0]!r:.80} is named twice, or in more than {NAME_BYTES_MAX} bytes")
        if not 0 < pair[1] <= STAMP_MAX:
            raise VersionError(f"a stamp is of 1 to {STAMP_MAX}, not {pair[1]}")
        previous = name
    if not 1 <= len(_octets((origin, 0))) <= NAME_BYTES_MAX:
        raise VersionError(f"an origin is named in 1 to {NAME_BYTES_MAX} bytes")
