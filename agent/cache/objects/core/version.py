"""Version vectors that order the writes to a key across agents and regions.

A version maps each region to the hybrid logical stamp (`core.clocks.hybrid`) of its newest write that the value has seen or replaced.
`origin` is the agent that wrote the value. Each write takes a stamp above all that its writer has seen for the key (`succeed`), so the
*rank* (newest stamp, origin) is a total order consistent with causality. Rank decides which value is kept (last writer wins). The vector
records which writes the value has seen.

The encoding starts at a record's fifth byte, so that Lua scripts in Redis can compare ranks without parsing the rest:

    0   newest stamp, u64 big-endian
    8   length of the block that follows, u16 big-endian
    10  origin: length u8, 1…64 bytes of UTF-8
    …   regions: count u8, then each in ascending byte order: length u8, 0…64 bytes of UTF-8, stamp u64 big-endian

Lua numbers in Redis are doubles, and its string `<` depends on the locale. Scripts must compare stamps as two u32 (`struct.unpack('>I4I4',
…)`), and origins byte by byte.
"""

from collections.abc import Callable, Iterable
from functools import lru_cache, partial
from struct import Struct
from typing import Final
from urllib.parse import quote, unquote

from agent.core.clocks.hybrid import STAMP_MAX

NAME_BYTES_MAX: Final = 64
"""Maximum length of a region or origin name."""
REGIONS_MAX: Final = 32
"""Maximum regions per vector. The largest Cassandra deployments span about ten, and each adds about 15 bytes per record."""
TEXT_LENGTH_MAX: Final = 4096

_HEAD: Final = Struct(">QH")
_STAMP: Final = Struct(">Q")
HEAD_BYTES: Final = 10
_quoted: Final[Callable[[str], str]] = lru_cache(maxsize=1024)(partial(quote, safe=""))


class VersionError(ValueError):
    """A malformed version from a client, a peer or Redis."""


class Version:
    """An immutable version. `stamps` holds at least one (region, stamp) pair, in byte order of region. `origin` is the writer."""

    __slots__ = ("newest", "origin", "stamps")

    def __init__(self, stamps: Iterable[tuple[str, int]], origin: str) -> None:
        pairs = tuple(stamps)
        if len(pairs) > 1:
            pairs = tuple(sorted(pairs, key=_region_bytes))
        _check(pairs, origin)
        self.stamps: Final = pairs
        self.origin: Final = origin
        self.newest: Final = max([stamp for _, stamp in pairs])
        """The write's own stamp, which exceeds all that the writer had seen."""

    @property
    def rank(self) -> tuple[int, bytes]:
        """The sort key of a write: its newest stamp, then the origin's bytes."""
        return self.newest, self.origin.encode()

    def stamp(self, region: str) -> int:
        """Return the region's stamp, or 0 if it has none."""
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
    """Return the version of a write that has seen no earlier value."""
    return Version(((region, stamp),), origin)


def succeed(seen: Version, region: str, stamp: int, origin: str) -> Version:
    """Return a version in `region` that ranks above `seen`, even if the writer's clock is behind."""
    stamps = dict(seen.stamps)
    stamps[region] = max(stamp, seen.newest + 1)
    return Version(stamps.items(), origin)


def covers(a: Version, b: Version) -> bool:
    """Return whether `a` is the same write as `b` or ranks above it."""
    return a.rank >= b.rank


def encode(version: Version) -> bytes:
    """Serialize a version."""
    origin = version.origin.encode()
    parts = [bytes((len(origin),)), origin, bytes((len(version.stamps),))]
    for region, stamp in version.stamps:
        name = region.encode()
        parts += (bytes((len(name),)), name, _STAMP.pack(stamp))
    block = b"".join(parts)
    return _HEAD.pack(version.newest, len(block)) + block


def decode(data: bytes, start: int = 0) -> tuple[Version, int]:
    """Decode the version at `start` and return it with its end offset. Raises VersionError if it is malformed."""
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
    except Exception as error:  # struct.error, IndexError or UnicodeDecodeError from truncated or invalid data
        raise VersionError(f"malformed version: {error}") from None
    version = Version(stamps, origin)
    if at != end or version.newest != newest or version.stamps != tuple(stamps):
        raise VersionError("a version whose parts contradict each other")
    return version, end


def text(version: Version) -> str:
    """For an ETag or a header: `eu=19a2f3b4c5d60000+us=19a2f3b4c5000001@web-7`, names percent-encoded, stamps in hexadecimal."""
    vector = "+".join([f"{_quoted(region)}={stamp:x}" for region, stamp in version.stamps])
    return f"{vector}@{_quoted(version.origin)}"


def parse(written: str) -> Version:
    """Parse the output of `text`. Raises VersionError if it is malformed."""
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


def _region_bytes(pair: tuple[str, int]) -> bytes:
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
        name = _region_bytes(pair)
        if len(name) > NAME_BYTES_MAX or name == previous:
            raise VersionError(f"the region {pair[0]!r:.80} is named twice, or in more than {NAME_BYTES_MAX} bytes")
        if not 0 < pair[1] <= STAMP_MAX:
            raise VersionError(f"a stamp is of 1 to {STAMP_MAX}, not {pair[1]}")
        previous = name
    if not 1 <= len(_region_bytes((origin, 0))) <= NAME_BYTES_MAX:
        raise VersionError(f"an origin is named in 1 to {NAME_BYTES_MAX} bytes")
