"""A voter's accepted fast path commands that are not yet known to be committed.

They never conflict with each other. They are persisted in `HardState.extra` before being acknowledged, and sent to candidates with
the vote.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from agent.consensus.raft.fast.keys import KIND_BITS, KIND_MASK, Keys
from agent.consensus.raft.messages import WitnessedCommand
from agent.consensus.replica.log import Entry

_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(tuple[WitnessedCommand, ...])


class Witness:
    """The set of held commands. `extra` is the state persisted before a restart."""

    def __init__(self, count_max: int, bytes_max: int, extra: bytes, now: float) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._cells: dict[int, tuple[int, int]] = {}
        """Key hash -> (kind, number of commands with that key)."""
        self.commands: dict[bytes, tuple[Keys, float]] = {}
        """Command -> (keys, time accepted), oldest first."""
        self._bytes = 0
        self.changed = False
        """Whether the set changed since it was last persisted."""
        for held in _decoder.decode(extra) if extra else ():
            self._put(held.command, held.keys, now)

    def accept(self, command: bytes, keys: Keys, now: float) -> bool:
        """Hold a command, or return False if it conflicts or the witness is full. Accepting is idempotent."""
        if command in self.commands:
            return True
        if len(self.commands) >= self._count_max or self._bytes + len(command) > self._bytes_max or self.conflicts(keys):
            return False
        self._put(command, keys, now)
        return True

    def conflicts(self, keys: Keys) -> bool:
        for key in keys:
            cell = self._cells.get(key >> KIND_BITS)
            if cell is not None and not cell[0] == key & KIND_MASK != 0:
                return True
        return False

    def _put(self, command: bytes, keys: Keys, now: float) -> None:
        self.commands[command] = (keys, now)
        self._bytes += len(command)
        self.changed = True
        for key in keys:
            _, count = self._cells.get(key >> KIND_BITS, (0, 0))
            self._cells[key >> KIND_BITS] = (key & KIND_MASK, count + 1)

    def forget(self, command: bytes) -> None:
        """Drop a committed command."""
        held = self.commands.pop(command, None)
        if held is None:
            return
        self._bytes -= len(command)
        self.changed = True
        for key in held[0]:
            kind, count = self._cells[key >> KIND_BITS]
            if count > 1:
                self._cells[key >> KIND_BITS] = (kind, count - 1)
            else:
                del self._cells[key >> KIND_BITS]

    def forget_entries(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if entry.data in self.commands:
                self.forget(entry.data)

    def all(self) -> tuple[WitnessedCommand, ...]:
        return tuple([WitnessedCommand(keys, command) for command, (keys, _) in self.commands.items()])

    def encoded(self) -> bytes:
        """Serialize the set for persistence and clear `changed`."""
        self.changed = False
        return _encoder.encode(self.all()) if self.commands else b""

    def older_than(self, since: float, count: int) -> list[bytes]:
        """Return up to `count` commands accepted at or before `since`."""
        found: list[bytes] = []
        for command, (_, when) in self.commands.items():
            if when > since or len(found) == count:
                break
            found.append(command)
        return found
