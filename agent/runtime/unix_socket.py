"""Listening on a Unix socket path that a previous agent may still be serving."""

import os
import socket
from contextlib import suppress
from pathlib import Path
from typing import Final

PATH_BYTES_MAX: Final = 103
"""The longest socket path on both Linux and macOS."""


class UnixSocket:
    """Listens at `path`, and replaces an existing socket atomically so that clients always find one. Raises OSError."""

    def __init__(self, path: str, backlog: int = 128) -> None:
        self._path = Path(path)
        bound = self._path
        if self._path.is_socket():
            bound = self._path.with_name(f".{os.urandom(3).hex()}")
            if len(bytes(bound)) > PATH_BYTES_MAX:
                bound = self._path
                bound.unlink()
        self.socket = socket.socket(socket.AF_UNIX)
        try:
            self.socket.bind(str(bound))
            self.socket.listen(backlog)
            self._inode = bound.stat().st_ino
            bound.replace(self._path)
        except OSError:
            self.socket.close()
            raise

    def remove(self) -> None:
        """Remove the path, unless a successor has taken it over."""
        with suppress(FileNotFoundError):
            if self._path.stat().st_ino == self._inode:
                self._path.unlink()
