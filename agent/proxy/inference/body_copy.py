"""The copy of a request's body that a fallback needs, counted against the buffer budget."""

from typing import Final

from agent.proxy.datapath import DataPath
from agent.proxy.upstream.forward import Forward

WAIT_S: Final = 20.0
"""How long an upload waits for the memory that the copies of earlier calls hold."""
POLL_S: Final = 0.1
LARGE_BYTES: Final = 524_288
"""A larger body arrives in several reads, so it has waited for room. A smaller one may have arrived before it could be paused."""
_LARGE: Final[dict[BodyCopy, None]] = {}
"""Oldest first."""


def has_memory(path: DataPath) -> bool:
    """Whether the buffer budget has room for bodies that could also be streamed through."""
    return path.buffers.total < path.buffers.limit * 3 // 4


class BodyCopy:
    def __init__(self, path: DataPath) -> None:
        self.data: bytes | None = None
        self.lost_to = "memory"
        """The reason if `data` is missing."""
        self.size = 0
        self._path = path

    def keep(self, data: bytes) -> None:
        self._path.buffers.add(len(data) - self.size)
        self.data = data
        self.size = len(data)
        if self.size > LARGE_BYTES:
            _LARGE[self] = None

    def fits(self) -> bool:
        buffers = self._path.buffers
        return self.size > LARGE_BYTES or buffers.total - self.size < 2 * buffers.limit

    def drop(self) -> None:
        self._path.buffers.add(-self.size)
        self.data = None
        self.size = 0
        _LARGE.pop(self, None)


def make_room(reader: Forward) -> None:
    """Drop copies until an upload that cannot be forwarded unread has been read. Losing a fallback is better than refusing it."""
    if reader.over:
        return
    while _LARGE and not has_memory(reader.path):
        next(iter(_LARGE)).drop()
    reader.path.loop.call_later(POLL_S, make_room, reader)
