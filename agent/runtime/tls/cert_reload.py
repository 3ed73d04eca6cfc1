"""Polls certificate files and reloads them when they change."""

import asyncio
import os
import ssl
from collections.abc import Iterable
from contextlib import suppress

from agent.runtime.log import Logger
from agent.runtime.trust import client_context


def file_signature(paths: Iterable[str]) -> object:
    """A value that changes when one of the files does. Raises OSError."""
    return tuple((stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns) for stat in map(os.stat, paths))


class ReloadingFiles:
    """Base class for state loaded from files. `read` runs at construction and after any file changes.

    If `read` raises OSError, which includes `ssl` errors, it must leave the state unchanged. Empty `paths` are ignored, and the first path
    identifies the files in logs.
    """

    watch_interval_s = 5.0

    def __init__(self, *paths: str) -> None:
        self._paths = tuple(path for path in paths if path)
        self.reloads = 0
        self.reload_failures = 0
        self._seen = file_signature(self._paths)
        self.read()

    def read(self) -> None:
        raise NotImplementedError

    def refresh(self) -> bool:
        """Reload the files if they changed, and return whether they did. If `read` raises, the previous state stays in effect."""
        signature = file_signature(self._paths)
        if signature == self._seen:
            return False
        self.read()
        self._seen = signature
        self.reloads += 1
        return True

    async def watch(self, log: Logger) -> None:
        """Refresh periodically until cancelled."""
        while True:
            await asyncio.sleep(self.watch_interval_s)
            try:
                if self.refresh():
                    log.info("certificates_read", certificate=self._paths[0])
            except OSError as error:  # certificate and key are written one after the other
                self.reload_failures += 1
                log.warning("certificates_unreadable", certificate=self._paths[0], text=str(error))


class ClientFiles(ReloadingFiles):
    """The TLS files of an HTTP client, which checks them before each request. Raises OSError if they cannot be read at first."""

    def __init__(self, authorities: str, certificate: str = "", key: str = "") -> None:
        self._files = authorities, certificate, key
        super().__init__(*self._files)

    def read(self) -> None:
        self._context = client_context(*self._files)

    def context(self) -> ssl.SSLContext:
        """The context of the latest usable files."""
        with suppress(OSError):  # certificate and key are written one after the other
            self.refresh()
        return self._context
