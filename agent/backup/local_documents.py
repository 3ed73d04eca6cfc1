"""Makes a backup from an embedded document store's directory, without its agent's API."""

import socket
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from agent.backup.archive import FRAME_BYTES_MAX, Kind, Manifest
from agent.documents.storage import sqlite
from agent.framework.build import describe


def frames_of(directory: Path, copy: Path) -> Iterator[tuple[Kind, bytes]]:
    """Copy the store to a new file, and yield the frames of its backup. Raises OSError."""
    manifest = Manifest(created=time.time(), build=describe(), agent=socket.gethostname())
    yield Kind.MANIFEST, msgspec.json.encode(manifest)
    sqlite.backup(directory, copy)
    with copy.open("rb") as file:
        while chunk := file.read(FRAME_BYTES_MAX):
            yield Kind.DOCUMENTS, chunk
