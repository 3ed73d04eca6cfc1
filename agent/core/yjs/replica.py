"""A Yjs document that accepts updates in any order and is left unchanged by invalid ones."""

from typing import Any, Final, NamedTuple

from pycrdt import Doc

from agent.core.yjs.causality import CausalIndex
from agent.core.yjs.encoding import MalformedError, Reader, uints
from agent.core.yjs.update import CLOCK_MAX, EMPTY, Id, Update

LOG_BYTES_MIN: Final = 16_384
_REPLACEMENT: Final = "\ufffd".encode()


class Applied(NamedTuple):
    change: bytes
    """What was new to the document, as an update. Empty if nothing was."""
    complete: bool
    """False if some of the update depends on edits that have not arrived. Apply it again after they have."""


class Replica:
    _log: list[bytes]
    """Changes since the snapshot."""

    def __init__(self) -> None:
        self.splits = 0
        """Updates that split a surrogate pair."""
        self._reset(EMPTY)

    @property
    def clocks(self) -> dict[int, int]:
        return self._index.clocks

    @property
    def size(self) -> int:
        """The approximate encoded size in bytes; exact after `compact`."""
        return len(self._snapshot) + self._log_bytes

    def has_split_surrogates(self) -> bool:
        return self.splits > 0 or any(_REPLACEMENT in update for update in (self._snapshot, *self._log))

    def state_vector(self) -> bytes:
        return self._doc.get_state()

    def diff(self, state_vector: bytes) -> bytes:
        """The update that a peer with this state vector needs. Raises MalformedError."""
        reader = Reader(state_vector)
        known = []
        for _ in range(reader.uint()):
            client, clock = reader.uint(), reader.uint(CLOCK_MAX)
            if client in self.clocks:
                if (client, clock) in self._surrogates:
                    clock -= 1
                known.append(uints(client, min(clock, self.clocks[client])))
        reader.finish()
        return self._doc.get_update(uints(len(known)) + b"".join(known))

    def apply(self, update: Update) -> Applied:
        """Apply as much of the update as causality allows. Raises MalformedError, and then nothing has changed."""
        try:
            applied = self._apply(update)
        except (KeyboardInterrupt, SystemExit):
            raise
        except BaseException as error:  # a Rust panic is not an Exception
            self._roll_back()
            raise MalformedError(str(error)) from None
        if applied.change:
            self._log.append(applied.change)
            self._log_bytes += len(applied.change)
            if self._log_bytes > max(LOG_BYTES_MIN, len(self._snapshot) // 4):
                self.compact()
        return applied

    def compact(self) -> bytes:
        """Fold the log into the snapshot, dropping deleted content, and return the snapshot."""
        if self._log:
            self._snapshot = self._doc.get_update()
            self._log, self._log_bytes = [], 0
        return self._snapshot

    def _apply(self, update: Update) -> Applied:
        if self._surrogates or update.surrogates:
            update = self._replace_split_surrogates(update)
        blocks = self._index.admit(update)
        if blocks and blocks == update.blocks and not update.deletions:  # typing: all of the update is new
            self._doc.apply_update(update.data)
            change, complete = update.data, True
        else:
            complete = not (update.inserts_after(self.clocks) or update.deletes_after(self.clocks))
            change = self._integrate(update.select(blocks, self.clocks))
        if update.surrogates:
            self._surrogates.update(position for position in update.surrogates if position[1] < self.clocks.get(position[0], 0))
        return Applied(b"" if change == EMPTY else change, complete)

    def _integrate(self, update: bytes) -> bytes:
        changes = [EMPTY]
        subscription = self._doc.observe(lambda event: changes.append(event.update))
        try:
            self._doc.apply_update(update)
        finally:
            self._doc.unobserve(subscription)  # pycrdt never frees an observed document
            del subscription  # a traceback must not carry it to another thread
        return changes[-1]

    def _replace_split_surrogates(self, update: Update) -> Update:
        """pycrdt stores UTF-8 and cannot split a surrogate pair, so replace the pair before an edit would split it."""
        boundaries = update.boundaries()
        if split := boundaries & self._surrogates:
            self.splits += 1
            self._reset(Update(self.compact()).replace_surrogates(split))
        boundaries.update((client, self.clocks.get(client, 0)) for client in update.blocks)
        return update if boundaries.isdisjoint(update.surrogates) else Update(update.replace_surrogates(boundaries))

    def _roll_back(self) -> None:
        """pycrdt can fail halfway through an update, so rebuild from the changes that succeeded."""
        log = self._log
        self._reset(self._snapshot)
        for change in log:
            self.apply(Update(change))

    def _reset(self, snapshot: bytes) -> None:
        update = Update(snapshot)
        self._snapshot = snapshot
        self._log = []
        self._log_bytes = 0
        self._index = CausalIndex()
        self._index.admit(update)
        self._surrogates: set[Id] = set(update.surrogates)
        self._doc: Doc[Any] = Doc()
        self._doc.apply_update(snapshot)
