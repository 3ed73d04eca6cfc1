"""Notices from another thread that a plugin keeps the agent to itself: the agent can say nothing then, and whoever looks for the reason
would find an empty log."""

import sys
from collections.abc import Callable, Mapping
from threading import Event, Thread, get_ident
from time import perf_counter
from types import FrameType
from typing import Final

STILL_S: Final = 3.0
"""Without a sign of life from the agent, before its plugin is told of."""
LOOK_S: Final = 1.0


class Watchdog:
    """Of the thread that makes it. plugins: names by the files that they are in; told: hears name, place and seconds, once each time."""

    def __init__(self, plugins: Mapping[str, str], told: Callable[[str, str, float], None]) -> None:
        self._plugins = plugins
        self._told = told
        self._watched = get_ident()
        self._seen = perf_counter()
        self._ended = Event()
        Thread(target=self._run, name="plugin-watch", daemon=True).start()

    def alive(self) -> None:
        """The watched thread got here."""
        self._seen = perf_counter()

    def end(self) -> None:
        self._ended.set()

    def _run(self) -> None:
        told = 0.0
        while not self._ended.wait(LOOK_S):
            seen = self._seen
            still_s = perf_counter() - seen
            if still_s > STILL_S and told != seen:
                name, place = self._where(sys._current_frames().get(self._watched))
                if name:
                    told = seen
                    self._told(name, place, still_s)

    def _where(self, frame: FrameType | None) -> tuple[str, str]:
        """The plugin that is at work, and its innermost line; empty where none is."""
        while frame is not None:
            name = self._plugins.get(frame.f_code.co_filename)
            if name is not None:
                return name, f"{frame.f_code.co_filename}:{frame.f_lineno}"
            frame = frame.f_back
        return "", ""
