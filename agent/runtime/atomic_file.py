"""Writes small files atomically: a crash leaves the old or the new content."""

import os
import tempfile
from pathlib import Path


def write(path: Path, octets: bytes) -> None:
    """Put the file in place of the one there was, readable for this user alone. It is on disk when this returns. Raises OSError."""
    handle, fresh = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name}-")
    try:
        with os.fdopen(handle, "wb") as file:
            file.write(octets)
            file.flush()
            os.fsync(file.fileno())
        os.replace(fresh, path)
    except BaseException:
        if os.path.exists(fresh):
            os.unlink(fresh)
        raise
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)
