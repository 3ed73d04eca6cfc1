"""Polls certificate files and reloads them when they change."""

import asyncio
import os

from agent.runtime.log import Logger


class ReloadingFiles:
    """A base class. `read` takes what the files hold, at the construction and after each change of one; where it raises OSError, as `ssl`
    does too, it must have changed nothing. The first of `paths` is what the log calls them; empty ones are passed over."""

    watch_interval_s = 5.0

    def __init__(self, *paths: str) -> None:
        self._paths = tuple(path for path in paths if path)
        self.reloads = 0
        self.reload_failures = 0
        self._seen = self._signature()
        self.read()

    def read(self) -> None:
        raise NotImplementedError

    def refresh(self) -> bool:
        """Read the files where they have changed; whether they had. Raises as `read`, and then what was read before stays."""
        signature = self._signature()
        if signature == self._seen:
            return False
        self.read()
        self._seen = signature
        self.reloads += 1
        return True

    async def watch(self, log: Logger) -> None:
        """Refresh for ever."""
        while True:
            await asyncio.sleep(self.watch_interval_s)
            try:
                if self.refresh():
                    log.info("certificates_read", certificate=self._paths[0])
            except OSError as error:  # certificate and key are written one after the other
                self.reload_failures += 1
                log.warning("certificates_unreadable", certificate=self._paths[0], text=str(error))

    def _signature(self) -> tuple[tuple[int, ...], ...]:
        return tuple((stat.st_dev, stat.st_ino, stat.st_size, stat.st_mtime_ns) for stat in map(os.stat, self._paths))
