"""Detects a plugin that blocks the event loop. It runs in its own thread, because a blocked loop cannot log anything.

`cpu_wait_s` tells a slow hook from a thread that the scheduler has kept from running.
"""

import sys
from collections.abc import Callable, Mapping
from threading import Event, Thread, get_ident
from time import perf_counter
from types import FrameType
from typing import Final

STALL_S: Final = 3.0
"""Seconds without a heartbeat from the loop before the plugin is reported."""
POLL_S: Final = 1.0


def cpu_wait_s() -> float:
    """Return the calling thread's total time in the run queue, or zero where the system does not report it."""
    try:
        with open("/proc/thread-self/schedstat", "rb", buffering=0) as statistics:
            waited_ns = int(statistics.read(128).split()[1])
    except OSError, IndexError, ValueError:
        return 0.0
    return waited_ns / 1e9


class Watchdog:
    """Watches the thread that creates it.

    `plugins` maps source files to plugin names. The callback gets the name, location and duration in seconds, once per stall.
    """

    def __init__(self, plugins: Mapping[str, str], on_stall: Callable[[str, str, float], None]) -> None:
        self._plugins = plugins
        self._on_stall = on_stall
        self._watched = get_ident()
        self._seen = perf_counter()
        self._ended = Event()
        Thread(target=self._run, name="plugin-watch", daemon=True).start()

    def alive(self) -> None:
        """Record a heartbeat from the watched thread."""
        self._seen = perf_counter()

    def end(self) -> None:
        self._ended.set()

    def _run(self) -> None:
        on_stall = 0.0
        while not self._ended.wait(POLL_S):
            seen = self._seen
            still_s = perf_counter() - seen
            if still_s > STALL_S and on_stall != seen:
                name, location = self._locate_plugin(sys._current_frames().get(self._watched))
                if name:
                    on_stall = seen
                    self._on_stall(name, location, still_s)

    def _locate_plugin(self, frame: FrameType | None) -> tuple[str, str]:
        """Return the running plugin's name and innermost source line, or empty strings if none is running."""
        while frame is not None:
            name = self._plugins.get(frame.f_code.co_filename)
            if name is not None:
                return name, f"{frame.f_code.co_filename}:{frame.f_lineno}"
            frame = frame.f_back
        return "", ""
