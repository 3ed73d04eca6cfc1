"""Holds an injected pod's current caller lists, which the injector sends whenever its annotations or its Namespace's change."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from agent.core.identity.config import PodCallers
from agent.runtime import atomic_file
from agent.runtime.log import Logger


class _Stored(msgspec.Struct):
    pod_uid: str
    """A volume can outlive its pod."""
    callers: PodCallers


class LiveCallers:
    """Stores each update, so that an agent that restarts during an outage of the injector does not readmit a removed caller."""

    def __init__(self, pod_uid: str, injected: PodCallers, directory: str, on_change: Callable[[], None], log: Logger) -> None:
        self.pod_uid = pod_uid
        self.current = injected
        self._file = Path(directory, "callers.json")
        self._on_change = on_change
        self._log = log
        self._unsaved = asyncio.Event()
        with suppress(OSError, ValueError):  # first start
            stored = msgspec.json.decode(self._file.read_bytes(), type=_Stored)
            if stored.pod_uid == pod_uid:
                self.current = stored.callers

    def update(self, callers: PodCallers) -> None:
        if callers != self.current:
            self.current = callers
            self._on_change()
            self._unsaved.set()
            self._log.info("allowed callers changed", allow=callers.allow, limit=callers.limit)

    async def run(self) -> None:
        """Store updates until cancelled."""
        while await self._unsaved.wait():
            self._unsaved.clear()
            try:
                await asyncio.to_thread(self._store, _Stored(self.pod_uid, self.current))
            except OSError as error:
                self._log.warning("allowed callers not stored", error=str(error))

    def _store(self, stored: _Stored) -> None:
        self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        atomic_file.write(self._file, msgspec.json.encode(stored))
