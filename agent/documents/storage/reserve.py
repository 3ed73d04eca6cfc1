"""Disk space that an embedded store holds back, so that deleting documents still works on a full volume."""

import os
import shutil
from pathlib import Path
from typing import Final

BYTES_MAX: Final = 24 * 1024 * 1024
"""A deletion first writes the pages that it frees to the write-ahead log, and a document may have 16 MiB."""
VOLUME_SHARE: Final = 8


class Reserve:
    def __init__(self, directory: Path) -> None:
        self._path = directory / "documents.reserve"
        self.size = min(BYTES_MAX, shutil.disk_usage(directory).total // VOLUME_SHARE)
        self.is_held = self._path.exists()
        self.restore(0)

    def release(self) -> bool:
        """Give the space back to the file system. Returns whether that freed any space."""
        was_held = self.is_held
        self.is_held = False
        self._path.unlink(missing_ok=True)
        return was_held

    def restore(self, reusable_bytes: int) -> None:
        """Take the space back once there is room for further writes, counting the unused space inside the store."""
        if self.is_held:
            return
        free = shutil.disk_usage(self._path.parent).free
        if free > self.size * 5 // 4 and free + reusable_bytes > self.size * 3 // 2:
            try:
                with self._path.open("wb") as file:
                    if hasattr(os, "posix_fallocate"):
                        os.posix_fallocate(file.fileno(), 0, self.size)
                    else:
                        file.write(bytes(self.size))
                self.is_held = True
            except OSError:
                self.release()
