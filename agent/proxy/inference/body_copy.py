"""The copy of a request's body that a fallback needs, counted against the buffer budget."""

from agent.proxy.datapath import DataPath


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

    def drop(self) -> None:
        self._path.buffers.add(-self.size)
        self.data = None
        self.size = 0
