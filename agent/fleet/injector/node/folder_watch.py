"""Reports which files of a folder were opened or created, through inotify."""

import ctypes
import os
import struct
from contextlib import suppress
from pathlib import Path
from typing import Final

OPENED: Final = 0x20
"""IN_OPEN, which includes running a program."""
CREATED: Final = 0x100
_EVENT: Final = struct.Struct("iIII")
_libc: Final = ctypes.CDLL(None, use_errno=True)


class FolderWatch:
    def __init__(self, folder: Path, events: int) -> None:
        """Raises OSError."""
        self._descriptor: int = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0 or _libc.inotify_add_watch(self._descriptor, os.fsencode(folder), events) < 0:
            number = ctypes.get_errno()
            self.close()
            raise OSError(number, f"cannot watch {folder}: {os.strerror(number)}")

    def take(self) -> set[str]:
        """The names of the files with events since the last call."""
        names = set()
        with suppress(BlockingIOError):
            while data := os.read(self._descriptor, 64 * 1024):
                offset = 0
                while offset < len(data):
                    *_, length = _EVENT.unpack_from(data, offset)
                    start = offset + _EVENT.size
                    offset = start + length
                    names.add(os.fsdecode(data[start:offset].rstrip(b"\0")))
        return names

    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1
