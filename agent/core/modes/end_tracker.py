"""Tracks undelivered log entries that may end the epoch or change its members."""

from agent.core.modes.epoch import decode_epoch
from agent.core.replica.log import EPOCH, MEMBERS, Entry


class EndTracker:
    """`number`: of the epoch that an end begins."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._found: list[tuple[int, bool]] = []
        """Index, and whether it only closes the fast path."""
        self._members: list[int] = []

    def __bool__(self) -> bool:
        return bool(self._found or self._members)

    def write(self, entries: tuple[Entry, ...]) -> None:
        """They replace what stands at their indices and after."""
        if self:
            first = entries[0].index
            self._found = [one for one in self._found if one[0] < first]
            self._members = [index for index in self._members if index < first]
        for entry in entries:
            if entry.kind == MEMBERS:
                self._members.append(entry.index)
            elif entry.kind == EPOCH:
                epoch = decode_epoch(entry.data)
                if epoch is not None and epoch.number == self.number:
                    self._found.append((entry.index, epoch.close))

    def delivered(self, index: int) -> None:
        if self:
            self._found = [one for one in self._found if one[0] > index]
            self._members = [one for one in self._members if one > index]

    def has_any(self, *, closing_too: bool) -> bool:
        return any(closing_too or not closing for _, closing in self._found)

    def first(self) -> int:
        """The index of the first that ends more than the fast path; 0 for none."""
        return next((index for index, closing in self._found if not closing), 0) if self._found else 0

    def begin(self, number: int) -> None:
        """Another epoch."""
        self.number = number
        self._found.clear()
        self._members.clear()
