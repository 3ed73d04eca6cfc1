"""Serializes the state machine deterministically while it keeps applying commands.

Each frame is a 4-byte big-endian length and msgpack: a `Header`, then (part index, rows) frames in header order, then `END` with the
row count. Chunk boundaries are independent of frames.
"""

import hashlib
from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec
from msgspec import Raw

from agent.consensus.machine.commands import Count
from agent.consensus.machine.config import Limits
from agent.consensus.machine.envelope import UNREADABLE
from agent.consensus.machine.registry import Part, Registry, SnapshotError
from agent.consensus.machine.shared import SharedState

CHUNK_BYTES: Final = 262_144
FRAME_BYTES: Final = 65_536
"""Target frame size."""
FRAME_BYTES_MAX: Final = 1 << 28
"""Larger than any valid row. A greater frame length indicates corruption."""
END: Final = -1
ROWS_MAX: Final = 64
"""Yield a chunk, even an empty one, after this many rows, so that the consumer can yield to other tasks."""
FORMAT: Final = 1
_REMEDY: Final = "install the version that wrote it"

_encoder: Final = msgspec.msgpack.Encoder()


class Header(msgspec.Struct, frozen=True, array_like=True):
    """Snapshot metadata. `parts` lists (name, version) in the order of the rows that follow."""

    format: int
    index: Count
    time_ms: Count
    revision: Count
    fence: Count
    parts: list[tuple[str, int]]
    origin: Count = 0


_headers: Final = msgspec.msgpack.Decoder(Header)
_frames: Final = msgspec.msgpack.Decoder(tuple[int, list[Any]])


class Snapshot:
    """A point-in-time snapshot, iterated between commands in chunks of at most `CHUNK_BYTES`.

    Some chunks are empty, which keeps each step well under a millisecond.
    """

    def __init__(self, registry: Registry, shared: SharedState, parts: dict[str, Part]) -> None:
        versions = [(name, kind.version) for name, kind in registry.parts.items() if not parts[name].is_unused()]
        self.index = shared.index
        header: tuple[Any, ...] = (FORMAT, shared.index, shared.time_ms, shared.revision, shared.fence, versions)
        if shared.origin:  # omitted when 0 to keep the encoding that predates this field
            header = (*header, shared.origin)
        # The generator must not reference self, so that an abandoned snapshot and its saved records are freed immediately.
        self._chunks = _encode_chunks(header, [parts[name].freeze() for name, _ in versions])

    def __iter__(self) -> Iterator[bytes]:
        return self._chunks

    def __next__(self) -> bytes:
        return next(self._chunks)


def _encode_chunks(header: tuple[Any, ...], frozen: list[Iterator[Any]]) -> Iterator[bytes]:
    buffer = bytearray()
    for frame in _encode_frames(header, frozen):
        if not frame:
            yield b""
            continue
        buffer += len(frame).to_bytes(4, "big")
        buffer += frame
        while len(buffer) >= CHUNK_BYTES:
            yield bytes(buffer[:CHUNK_BYTES])
            del buffer[:CHUNK_BYTES]
    if buffer:
        yield bytes(buffer)


def _encode_frames(header: tuple[Any, ...], frozen: list[Iterator[Any]]) -> Iterator[bytes]:
    yield _encoder.encode(header)
    total = 0
    for number, rows in enumerate(frozen):
        batch: list[Raw] = []
        size = 0
        for row in rows:
            data = _encoder.encode(row)
            batch.append(Raw(data))
            size += len(data)
            total += 1
            if total % ROWS_MAX == 0:
                yield b""
            if size >= FRAME_BYTES:
                yield _encoder.encode((number, batch))
                batch = []
                size = 0
        if batch:
            yield _encoder.encode((number, batch))
    yield _encoder.encode((END, [total]))


class Restored:
    """A state read from a snapshot, for a machine to adopt."""

    def __init__(self, shared: SharedState, parts: dict[str, Part]) -> None:
        self.shared = shared
        self.parts = parts


def read_snapshot(registry: Registry, chunks: Iterable[bytes]) -> Restored:
    """Decode a snapshot. It touches no machine, so it may run on another thread. Raises SnapshotError."""
    frames = _split(chunks)
    header = _next_header(frames)
    _check(header, registry)
    shared = SharedState(Limits())
    shared.index, shared.time_ms, shared.revision, shared.fence = header.index, header.time_ms, header.revision, header.fence
    shared.origin = header.origin
    parts = {name: kind.make(shared) for name, kind in registry.parts.items()}
    reader = _Reader(frames)
    for number, (name, version) in enumerate(header.parts):
        rows = reader.rows(number)
        try:
            parts[name].load(version, rows)
        except StopIteration as error:
            raise SnapshotError(f"part {name}: it ends too early") from error
        except UNREADABLE as error:
            raise SnapshotError(f"part {name}: {error}") from error
        if next(rows, None) is not None:
            raise SnapshotError(f"part {name}: more than it has rows for")
    reader.finish()
    return Restored(shared, parts)


def read_header(chunks: Iterable[bytes]) -> Header:
    """Decode only the header, for which the first chunk suffices. Raises SnapshotError."""
    return _next_header(_split(chunks))


def _next_header(frames: Iterator[bytes]) -> Header:
    try:
        return _headers.decode(next(frames))
    except (StopIteration, *UNREADABLE) as error:
        raise SnapshotError("no header: not a state machine snapshot") from error


def _check(header: Header, registry: Registry) -> None:
    if header.format != FORMAT:
        raise SnapshotError(f"format {header.format}; this build reads {FORMAT}: {_REMEDY}")
    for name, version in header.parts:
        kind = registry.parts.get(name)
        if kind is None:
            raise SnapshotError(f"part {name} (version {version}) is unknown to this build: {_REMEDY}")
        if version > kind.version:
            raise SnapshotError(
                f"part {name} has version {version}; this build reads up to {kind.version}: install the version that wrote it"
            )


class _Reader:
    """Reads the rows of each part in turn."""

    def __init__(self, frames: Iterator[bytes]) -> None:
        self._frames = frames
        self._number = 0
        self._rows: list[Any] = []
        self._total = 0
        self._advance()

    def _advance(self) -> None:
        try:
            self._number, self._rows = _frames.decode(next(self._frames))
        except StopIteration as error:
            raise SnapshotError("it ends too early") from error
        except UNREADABLE as error:
            raise SnapshotError(f"a frame that is none: {error}") from error

    def rows(self, number: int) -> Iterator[Any]:
        while self._number == number:
            for row in self._rows:
                self._total += 1
                yield row
            self._advance()

    def finish(self) -> None:
        if self._number != END or self._rows != [self._total]:
            raise SnapshotError(f"{self._total} rows where its end says {self._rows}")
        if next(self._frames, None) is not None:
            raise SnapshotError("bytes after its end")


def _split(chunks: Iterable[bytes]) -> Iterator[bytes]:
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        offset = 0
        while len(buffer) - offset >= 4:
            size = int.from_bytes(buffer[offset : offset + 4], "big")
            if size > FRAME_BYTES_MAX:
                raise SnapshotError(f"a frame of {size} bytes")
            if len(buffer) - offset - 4 < size:
                break
            yield bytes(buffer[offset + 4 : offset + 4 + size])
            offset += 4 + size
        del buffer[:offset]
    if buffer:
        raise SnapshotError("it ends within a frame")


def digest_of(chunks: Iterable[bytes]) -> bytes:
    """Return the snapshot's SHA-256, which replicas compare."""
    hashed = hashlib.sha256()
    for chunk in chunks:
        hashed.update(chunk)
    return hashed.digest()
