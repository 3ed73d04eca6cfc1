"""Makes a backup from an embedded document store's directory, without its agent's API."""

import socket
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import msgspec

from agent.backup.archive import FRAME_BYTES_MAX, Encoder, Kind, Manifest
from agent.documents.storage import sqlite
from agent.runtime.build import describe


@contextmanager
def archive_of(directory: Path, scratch: Path | None) -> Iterator[IO[bytes]]:
    """Yield a readable backup. It needs twice the store's size in `scratch`, or else in $TMPDIR. Raises OSError."""
    manifest, encoder = Manifest(created=time.time(), build=describe(), agent=socket.gethostname()), Encoder()
    with tempfile.TemporaryFile(dir=scratch) as archive:
        archive.write(encoder.start() + encoder.frame(Kind.MANIFEST, msgspec.json.encode(manifest)))
        with tempfile.TemporaryDirectory(dir=scratch) as folder:
            copy = Path(folder, sqlite.FILE_NAME)
            sqlite.backup(directory, copy)
            with copy.open("rb") as file:
                while chunk := file.read(FRAME_BYTES_MAX):
                    archive.write(encoder.frame(Kind.DOCUMENTS, chunk))
        archive.write(encoder.finish())
        archive.seek(0)
        yield archive
