"""Runs the global core on a regional leader, using the regional log as its disk.

`Persist` becomes a regional `PersistGlobal` command, and `Stored` follows when it is applied, so durability rests on a regional majority. A
leader starts from `GlobalPart.recovered` after applying an entry of its own term, which guarantees it has all earlier persisted
state. It stops on losing regional leadership.

The host must call `step` with inputs in order; propose `wanted()` to the local replica, one at a time and never forwarded; call
retry `offered` on failure; and call `progress` after applying entries. A core still awaiting a result is discarded with the term.

A deposed leader may still send messages, but it cannot persist, so they are equivalent to delayed ones, which Raft tolerates.
Leadership confirmations are the exception, as they describe the present. A global core therefore never serves ReadIndex or lease
reads: a global read is either a command or has a staleness bound.
"""

from collections import deque
from math import inf
from typing import Final

from msgspec import Struct

from agent.consensus.hierarchy.core.commands import PersistGlobal, SnapshotChunk
from agent.consensus.hierarchy.core.part import GlobalPart
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.outcome import Outcome
from agent.consensus.replica.io import (
    Applied,
    Changed,
    Chunk,
    Compact,
    Deliver,
    Input,
    Persist,
    Proposed,
    Read,
    ReadChunk,
    Refused,
    Replica,
    Send,
    SnapshotStored,
    SnapshotTaken,
    StoreChunk,
    Stored,
)
from agent.consensus.replica.log import Entry, HardState, SnapshotMeta

KEEP_BYTES_MAX: Final = 512 << 10
"""Approximate size limit of one regional command."""


class ToRegion(Struct, frozen=True):
    """A message for the region's current representative."""

    region: int
    message: object


class CommandApplied(Struct, frozen=True):
    """The ticket's global log index has been applied.

    `outcome` is None if unknown, because the entry was replaced or skipped by a snapshot. A command with a session can then be retried.
    """

    ticket: int
    index: int
    outcome: Outcome | None


ActingEffect = ToRegion | CommandApplied | Refused | Proposed | Changed


class Representative:
    """Represents the region during regional term `life`.

    Create `core` from `part.recovered()`, once no proposal of an earlier core in this term can still commit.
    """

    def __init__(self, part: GlobalPart, life: int, core: Replica) -> None:
        self.life = life
        self.core = core
        self._part = part
        self._serial = part.serial if part.life == life else 0
        self._batches: deque[Persist] = deque()
        self._pieces: deque[StoreChunk] = deque()
        self._commit = part.applied
        """The core's commit index."""
        self._offered: bytes | None = None
        self._offered_commit = part.applied
        self._earlier = part.number if part.life == life else 0
        """The last `Persist` number of an earlier core in this term. Our numbers are offset by it."""
        self._stored = 0
        self._applied = part.meta.index
        self._image = part.meta.index
        self._transfers: dict[int, tuple[SnapshotMeta, bytes]] = {}
        """The images being sent, by region."""
        self._proposals: dict[int, tuple[int, int]] = {}
        """Index in the global log → (term, ticket)."""
        self._out: list[ActingEffect] = []
        self.fresh_since = -inf
        """The regional copy includes everything committed before this time on the host's clock."""
        self._fresh: list[tuple[int, float]] = []
        part.fresh.clear()
        part.installed = None

    @property
    def leads(self) -> bool:
        """Whether this region leads the global group."""
        return self.core.leader == self._part.me

    # -- the global core

    def step(self, now: float, event: Input) -> tuple[ActingEffect, ...]:
        """Feed the core a `Wake`, `Receive` (whose sender is a region), `Propose`, `Change` or `Transfer`."""
        assert not isinstance(event, Read), "a global core knows nothing of now"
        self._step(now, event)
        return self._drain_effects()

    def _step(self, now: float, event: Input) -> None:
        inputs: deque[Input] = deque((event,))
        while inputs:
            for effect in self.core.step(now, inputs.popleft()):
                if isinstance(effect, Persist):
                    self._keep(effect, inputs)
                elif isinstance(effect, Send):
                    self._out.append(ToRegion(effect.to, effect.message))
                elif isinstance(effect, Deliver):
                    self._commit = max(self._commit, effect.entries[-1].index)
                elif isinstance(effect, ReadChunk):
                    inputs.append(self._chunk(effect))
                elif isinstance(effect, StoreChunk):
                    self._pieces.append(effect)
                elif isinstance(effect, Proposed):
                    self._on_proposed(effect)
                elif isinstance(effect, Refused | Changed):
                    self._out.append(effect)
                else:
                    # The state machine compacts the global log by itself.
                    assert isinstance(effect, Compact), effect

    def _keep(self, batch: Persist, inputs: deque[Input]) -> None:
        if batch.sync or batch.entries or self._batches or self._offered is not None:
            self._batches.append(batch)
            return
        # Only the commit index changed. `PersistGlobal` carries it anyway, so no separate command is needed.
        self._stored = batch.number
        inputs.append(Stored(batch.number))

    def _on_proposed(self, effect: Proposed) -> None:
        if effect.index:
            before = self._proposals.get(effect.index)
            if before is not None:
                self._out.append(CommandApplied(before[1], effect.index, None))
            self._proposals[effect.index] = (effect.term, effect.ticket)
        self._out.append(effect)

    def _chunk(self, read: ReadChunk) -> Chunk:
        """A transfer keeps its image, so that frequent compaction cannot restart it forever."""
        for meta, image in (self._transfers.pop(read.to, (None, b"")), (self._part.meta, self._part.image)):
            if meta == read.meta:
                end = read.offset + read.size
                if end < len(image):
                    self._transfers[read.to] = (read.meta, image)
                return Chunk(read.to, read.meta, read.offset, image[read.offset : end])
        return Chunk(read.to, read.meta, read.offset, None)

    def _drain_effects(self) -> tuple[ActingEffect, ...]:
        out = tuple(self._out)
        self._out.clear()
        return out

    # -- the region's log

    def wanted(self) -> bytes | None:
        """Return the next command to propose to the regional group, or None if there is none or one is in flight."""
        if self._offered is not None:
            return None
        command = self._next()
        if command is None:
            return None
        self._serial += 1
        self._offered = encode_command(command)
        return self._offered

    @property
    def offered(self) -> bytes | None:
        """The command in flight, which is not yet known to be applied."""
        return self._offered

    def _next(self) -> PersistGlobal | SnapshotChunk | None:
        serial = self._serial + 1
        batches = self._batches
        if not batches and self._pieces:
            # Preserve the core's order: writes that follow a snapshot are stored after it.
            piece = self._pieces.popleft()
            return SnapshotChunk(self.life, serial, piece.meta, piece.offset, piece.data, piece.last)
        if not batches and self._commit <= self._offered_commit:
            return None
        hard: HardState | None = None
        kept: list[tuple[Entry, ...]] = []
        number = size = 0
        while batches and size < KEEP_BYTES_MAX:
            batch = batches.popleft()
            number = batch.number
            hard = batch.hard or hard
            if batch.entries:
                kept.append(batch.entries)
                size += sum(len(entry.data) for entry in batch.entries)
        # Batches that are still queued may replace entries, which must not be applied before that.
        self._offered_commit = min([self._commit, *(batch.entries[0].index - 1 for batch in batches if batch.entries)])
        return PersistGlobal(self.life, serial, self._earlier + number, hard, tuple(kept), self._offered_commit)

    def progress(self, now: float) -> tuple[ActingEffect, ...]:
        """After regional entries are applied, report durable writes to the core and outcomes to clients."""
        part = self._part
        if part.life == self.life:
            if self._offered is not None and part.serial >= self._serial:
                self._offered = None
            self._answer()
            self._report_installed(now)
            if part.number - self._earlier > self._stored:
                self._stored = part.number - self._earlier
                self._step(now, Stored(self._stored))
        if part.applied > self._applied:
            self._applied = part.applied
            self._update_freshness()
            self._step(now, Applied(part.applied))
        if part.meta.index > self._image:
            self._image = part.meta.index
            self._step(now, SnapshotTaken(part.meta))
        return self._drain_effects()

    def _report_installed(self, now: float) -> None:
        part = self._part
        if part.installed is not None:
            meta, ok = part.installed
            part.installed = None
            if ok:
                self._image = max(self._image, meta.index)
                self._applied = max(self._applied, meta.index)
                self._forget(meta)
            self._step(now, SnapshotStored(meta, ok))

    def _forget(self, meta: SnapshotMeta) -> None:
        """Report an unknown outcome for the commands that a snapshot skipped."""
        for index in [index for index in self._proposals if index <= meta.index]:
            self._out.append(CommandApplied(self._proposals.pop(index)[1], index, None))

    def _answer(self) -> None:
        fresh = self._part.fresh
        while fresh:
            entry, outcome = fresh.popleft()
            proposal = self._proposals.pop(entry.index, None)
            if proposal is not None:
                term, ticket = proposal
                self._out.append(CommandApplied(ticket, entry.index, outcome if term == entry.term else None))

    # -- staleness of the regional copy

    def note_fresh(self, submitted_at: float, index: int) -> None:
        """Record that a global command submitted at time `submitted_at` has this index.

        Once it is applied here, so is everything committed before that time.
        """
        self._fresh.append((index, submitted_at))
        self._update_freshness()

    def _update_freshness(self) -> None:
        applied = self._part.applied
        for index, submitted_at in self._fresh:
            if index <= applied:
                self.fresh_since = max(self.fresh_since, submitted_at)
        self._fresh = [marker for marker in self._fresh if marker[0] > applied]

    def staleness(self, now: float) -> float:
        """Return an upper bound on staleness in seconds, or infinity if unknown."""
        return now - self.fresh_since
