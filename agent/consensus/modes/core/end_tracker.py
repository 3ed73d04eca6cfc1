"""Tracks undelivered log entries that may end the epoch or change its members."""

from agent.consensus.modes.core.epoch import decode_epoch
from agent.consensus.replica.log import EPOCH, MEMBERS, Entry


class EndTracker:
    """Pending end and membership entries. `number` is the number of the next epoch."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._found: list[tuple[int, bool]] = []
        """(index, whether the entry only closes the fast path)."""
        self._members: list[int] = []

    def __bool__(self) -> bool:
        return bool(self._found or self._members)

    def write(self, entries: tuple[Entry, ...]) -> None:
        """Track written entries, which replace existing ones from their first index on."""
        if self:
            first = entries[0].index
            self._found = [item for item in self._found if item[0] < first]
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
            self._found = [item for item in self._found if item[0] > index]
            self._members = [item for item in self._members if item > index]

    def has_any(self, *, closing_too: bool) -> bool:
        return any(closing_too or not closing for _, closing in self._found)

    def first(self) -> int:
        """Return the index of the first entry that ends the epoch rather than just the fast path, or 0."""
        return next((index for index, closing in self._found if not closing), 0) if self._found else 0

    def begin(self, number: int) -> None:
        """Reset for a new epoch."""
        self.number = number
        self._found.clear()
        self._members.clear()
