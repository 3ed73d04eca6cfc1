"""An object record, and its binary format in Redis and between agents.

    0   0xD0
    1   format, 1
    2   flags: 1 tombstone, 2 zstd, 4 negative, 8 JSON, 16 msgpack (neither: raw bytes)
    3   reserved, 0
    4   version (`version.py`): newest stamp u64, length of its block u16, the block
    …   created, fresh until, stale until: u64 each, milliseconds since 1970
    …   load time, u32 milliseconds
    …   data type: length u8, ASCII
    …   affinity: length u8, UTF-8
    …   tags: count u8, then each: length u8, bytes
    …   the payload, to the end

All numbers are big-endian. The header and version come first, so that the Redis scripts need to parse nothing else.
"""

from collections.abc import Callable
from struct import Struct
from typing import Final

from agent.cache.objects.core import version as v
from agent.cache.objects.core.version import Version, VersionError

MAGIC: Final = 0xD0
FORMAT: Final = 1
TOMBSTONE: Final = 1
ZSTD: Final = 2
NEGATIVE: Final = 4
JSON: Final = 8
MSGPACK: Final = 16
_FLAGS: Final = 31
_FLOOR: Final = TOMBSTONE | NEGATIVE
VERSION_AT: Final = 4
TAGS_MAX: Final = 32
TAG_BYTES_MAX: Final = 128
TIME_MS_MAX: Final = (1 << 53) - 1
COST_MS_MAX: Final = (1 << 32) - 1
_TIMES: Final = Struct(">QQQI")


class RecordError(ValueError):
    """A record is malformed or has an unknown format."""


class Record:
    """One immutable version of an object. Times are milliseconds since 1970."""

    __slots__ = (
        "affinity",
        "cost_ms",
        "created_ms",
        "data_type",
        "flags",
        "fresh_until_ms",
        "payload",
        "stale_until_ms",
        "tags",
        "version",
    )

    def __init__(
        self,
        version: Version,
        payload: bytes,
        created_ms: int,
        fresh_until_ms: int,
        stale_until_ms: int,
        flags: int = 0,
        tags: tuple[bytes, ...] = (),
        data_type: str = "",
        affinity: str = "",
        cost_ms: int = 0,
    ) -> None:
        self.version = version
        self.payload = payload
        self.created_ms = created_ms
        self.fresh_until_ms = fresh_until_ms
        self.stale_until_ms = stale_until_ms
        """Never before `fresh_until_ms`."""
        self.flags = flags
        self.tags = tags
        self.data_type = data_type
        self.affinity = affinity
        """Empty for any region, otherwise `local` or the home region (`policy.py`)."""
        self.cost_ms = cost_ms

    @property
    def tombstone(self) -> bool:
        """Whether this version is a deletion."""
        return self.flags & TOMBSTONE != 0

    @property
    def floor(self) -> bool:
        """Whether this is a version floor: a tombstone that rejects older values because this version exists elsewhere."""
        return self.flags & _FLOOR == _FLOOR

    @property
    def negative(self) -> bool:
        """A loader found that there is no such object."""
        return self.flags & NEGATIVE != 0

    @property
    def absent(self) -> bool:
        return self.flags & (TOMBSTONE | NEGATIVE) != 0

    @property
    def allows_stale(self) -> bool:
        """Whether it was written with a `stale` period. Without one it is served fresh or not at all."""
        return self.stale_until_ms > self.fresh_until_ms

    def with_payload(self, payload: bytes, flags: int) -> Record:
        return Record(
            self.version,
            payload,
            self.created_ms,
            self.fresh_until_ms,
            self.stale_until_ms,
            flags,
            self.tags,
            self.data_type,
            self.affinity,
            self.cost_ms,
        )

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Record) and encode(self) == encode(other)

    def __hash__(self) -> int:
        return hash(self.version)

    def __repr__(self) -> str:
        return f"Record({v.text(self.version)}, {len(self.payload)} bytes, flags {self.flags})"


def tombstone(version: Version, now_ms: int, ttl_ms: int) -> Record:
    """Create a deletion record that lasts `ttl_ms`."""
    return Record(version, b"", now_ms, now_ms + ttl_ms, now_ms + ttl_ms, TOMBSTONE)


def floor(version: Version, now_ms: int, ttl_ms: int) -> Record:
    """Create the temporary marker that replaces a regional copy after another region overwrites the object."""
    return Record(version, b"", now_ms, now_ms + ttl_ms, now_ms + ttl_ms, _FLOOR)


def encode(record: Record) -> bytes:
    """Serialize a record. Raises RecordError if a field exceeds the format's limits."""
    kind, affinity = record.data_type.encode(), record.affinity.encode()
    if not _tags_fit(record.tags) or len(kind) > 255 or len(affinity) > 255:
        raise RecordError("a record's tags, data type or affinity are too long")
    if not 0 <= record.created_ms <= TIME_MS_MAX or not 0 <= record.fresh_until_ms <= record.stale_until_ms <= TIME_MS_MAX:
        raise RecordError("a record's times are out of order or of range")
    parts = [
        bytes((MAGIC, FORMAT, record.flags, 0)),
        v.encode(record.version),
        _TIMES.pack(record.created_ms, record.fresh_until_ms, record.stale_until_ms, min(max(record.cost_ms, 0), COST_MS_MAX)),
        bytes((len(kind),)),
        kind,
        bytes((len(affinity),)),
        affinity,
        bytes((len(record.tags),)),
    ]
    for tag in record.tags:
        parts.append(bytes((len(tag),)))
        parts.append(tag)
    parts.append(record.payload)
    return b"".join(parts)


def version_of(data: bytes) -> Version:
    """Decode only a record's version. Raises RecordError if it is malformed."""
    if len(data) < VERSION_AT or data[0] != MAGIC or data[1] != FORMAT:
        raise RecordError("invalid record header")
    try:
        return v.decode(data, VERSION_AT)[0]
    except VersionError as error:
        raise RecordError(str(error)) from None


def decode(data: bytes) -> Record:
    """Deserialize a record. Raises RecordError if it is malformed."""
    if len(data) < VERSION_AT or data[0] != MAGIC or data[1] != FORMAT:
        raise RecordError("invalid record header")
    flags = data[2]
    if flags & ~_FLAGS or data[3]:
        raise RecordError(f"a record with flags {flags} that this agent does not know")
    try:
        version, at = v.decode(data, VERSION_AT)
        created, fresh, stale, cost = _TIMES.unpack_from(data, at)
        at += _TIMES.size
        kind, at = _short(data, at)
        affinity, at = _short(data, at)
        count = data[at]
        at += 1
        tags: list[bytes] = []
        for _ in range(count):
            tag, at = _short(data, at)
            tags.append(tag)
        record = Record(version, data[at:], created, fresh, stale, flags, tuple(tags), kind.decode(), affinity.decode(), cost)
    except RecordError:
        raise
    except Exception as error:  # struct.error, IndexError, UnicodeDecodeError, VersionError
        raise RecordError(f"malformed record: {error}") from None
    if created > TIME_MS_MAX or not fresh <= stale <= TIME_MS_MAX or not _tags_fit(record.tags):
        raise RecordError("a record whose parts are out of range")
    if record.absent and record.payload:
        raise RecordError("a record without a value has a payload")
    return record


def _tags_fit(tags: tuple[bytes, ...]) -> bool:
    return len(tags) <= TAGS_MAX and all(0 < len(tag) <= TAG_BYTES_MAX for tag in tags)


def _short(data: bytes, at: int) -> tuple[bytes, int]:
    end = at + 1 + data[at]
    if end > len(data):
        raise RecordError("a record that is cut off")
    return data[at + 1 : end], end


def packed(record: Record, above: int, compress: Callable[[bytes], bytes]) -> Record:
    """Compress the payload if it is larger than `above` (0 disables this) and shrinks by at least 10%."""
    payload = record.payload
    if not above or len(payload) <= above or record.flags & ZSTD:
        return record
    smaller = compress(payload)
    return record.with_payload(smaller, record.flags | ZSTD) if len(smaller) <= len(payload) * 9 // 10 else record


def unpacked(record: Record, decompress: Callable[[bytes], bytes]) -> Record:
    """Decompress the payload if needed. Raises RecordError if `decompress` raises ValueError."""
    if not record.flags & ZSTD:
        return record
    try:
        return record.with_payload(decompress(record.payload), record.flags & ~ZSTD)
    except ValueError as error:
        raise RecordError(f"a payload that cannot be decompressed: {error}") from None
