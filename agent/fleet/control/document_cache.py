"""Caches the latest document of each topic on disk, so an agent can start without a coordinator.

    file = MAGIC, BLAKE2b-256 of the rest, msgpack of (topic, digest, body)

A background thread syncs each file and renames it into place. Corrupt files are ignored. Write errors are only logged and counted.
"""

import asyncio
import hashlib
from pathlib import Path
from typing import Final

import msgspec

from agent.fleet.control.core.messages import TOPICS_MAX
from agent.runtime import atomic_file
from agent.runtime.log import Logger

MAGIC: Final = b"pilotfish document 1\n"
SUFFIX: Final = ".document"
SUM_BYTES: Final = 32


def pack(topic: str, digest: bytes, body: bytes) -> bytes:
    """Encode a document file."""
    rest = msgspec.msgpack.encode((topic, digest, body))
    return MAGIC + hashlib.blake2b(rest, digest_size=SUM_BYTES).digest() + rest


def unpack(data: bytes) -> tuple[str, bytes, bytes]:
    """Return (topic, digest, body). Raises ValueError for a corrupt or truncated file."""
    start = len(MAGIC) + SUM_BYTES
    rest = data[start:]
    if not data.startswith(MAGIC) or hashlib.blake2b(rest, digest_size=SUM_BYTES).digest() != data[len(MAGIC) : start]:
        raise ValueError("is corrupt or not a document")
    return msgspec.msgpack.decode(rest, type=tuple[str, bytes, bytes])


class DocumentCache:
    """Creates `folder` if needed. `failures` counts failed reads and writes."""

    def __init__(self, folder: Path, log: Logger) -> None:
        self._folder = folder
        self._log = log
        self._waiting: dict[str, tuple[bytes, bytes]] = {}
        self._writing: asyncio.Task[None] | None = None
        self.failures = 0
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            files = sorted(folder.glob(f"*{SUFFIX}"), key=lambda path: path.stat().st_mtime)
            for path in files[:-TOPICS_MAX]:
                path.unlink()  # evict the least recently written topics
        except OSError as error:
            self._fail("", error)

    def _path(self, topic: str) -> Path:
        return self._folder / (hashlib.blake2b(topic.encode(), digest_size=16).hexdigest() + SUFFIX)

    def _fail(self, topic: str, error: Exception) -> None:
        self.failures += 1
        self._log.warning("control_document_not_saved", folder=str(self._folder), topic=topic, error=str(error))

    def read(self, topic: str) -> tuple[bytes, bytes] | None:
        """Return the cached (digest, body), or None if it is missing or unusable."""
        try:
            found, digest, body = unpack(self._path(topic).read_bytes())
        except FileNotFoundError:
            return None
        except (OSError, ValueError) as error:  # msgspec.DecodeError is a ValueError
            self._fail(topic, error)
            return None
        return (digest, body) if found == topic else None

    def keep(self, topic: str, digest: bytes, body: bytes) -> None:
        """Write the document in the background. A newer one replaces a pending write."""
        self._waiting[topic] = (digest, body)
        if self._writing is None or self._writing.done():
            self._writing = asyncio.get_running_loop().create_task(self._write())

    async def _write(self) -> None:
        while self._waiting:
            topic, (digest, body) = self._waiting.popitem()
            try:
                await asyncio.to_thread(lambda: atomic_file.write(self._path(topic), pack(topic, digest, body)))  # noqa: B023 - awaited
            except OSError as error:
                self._fail(topic, error)

    async def close(self) -> None:
        """Wait for pending writes."""
        if self._writing is not None:
            await self._writing
