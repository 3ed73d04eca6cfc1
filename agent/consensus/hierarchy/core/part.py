"""The part of a regional state machine that holds the global log and the global state.

Global commands are applied when the regional log records their commit: at the same point on all regional replicas, and in the same
order in all regions.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from agent.consensus.hierarchy.core.commands import BootstrapGlobal, Mark, PersistGlobal, Recover, Regroup, SnapshotChunk
from agent.consensus.machine.config import Limits
from agent.consensus.machine.machine import BUILT_IN, Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import CommandType, Part, PartType, Registry, SnapshotError
from agent.consensus.machine.shared import SharedState
from agent.consensus.replica.log import MEMBERS, Entry, HardState, Members, Recovered, SnapshotMeta

VERSION: Final = 1
SNAPSHOT_EVERY: Final = 4096
"""Entries between global snapshots, which are sent to lagging regions. All replicas take them synchronously at the same indices, so the
global state should stay small: configuration, shard maps and leases.
"""
LOG_BYTES: Final = 4 << 20
"""Applied bytes that also trigger an image, or the previous image's size if that is larger."""
IMAGE_ROW_BYTES: Final = 256 << 10
SNAPSHOT_BYTES_MAX: Final = 64 << 20
FENCE: Final = 1_000
"""A regroup advances the serial by this much, so that late writes from the old group are rejected."""
FRESH_MAX: Final = 65536
"""Outcomes buffered for the regional leader. On other replicas they are simply evicted."""
HEAD: Final = 0
ENTRY: Final = 1
IMAGE: Final = 2
STATE: Final = 3


class Marks(Part):
    """A stateless part of the global state machine that handles `Mark`."""

    def on_mark(self, command: Mark) -> Outcome:
        return Outcome("", self.shared.revision, self.shared.index)

    def freeze(self) -> Iterator[Any]:
        return iter(())

    def load(self, version: int, rows: Iterator[Any]) -> None:
        for _ in rows:
            raise SnapshotError("marks: a row, expected none")


REGISTRY: Final = Registry((*BUILT_IN, PartType("marks", 1, Marks, (CommandType(Mark, Marks.on_mark),))))
"""The global state machine's registry."""
LIMITS: Final = Limits(
    value_bytes=256 << 10,
    keys=50_000,
    store_bytes=16 << 20,
    history_events=8_192,
    history_bytes=8 << 20,
    leases=20_000,
    sessions=2_000,
    session_bytes=32 << 10,
    idempotency_keys=20_000,
    seats=10_000,
    counters=10_000,
    barriers=1_000,
)
"""Kept small because global snapshots are taken synchronously and sent between regions."""

_members: Final = msgspec.msgpack.Decoder(Members)


class GlobalPart(Part):
    """The region's copy of the global log and state, which only commands may modify.

    `applied` is the last global index applied to `machine`. `life`, `serial` and `number` come from the regional leader's last command.
    """

    snapshot_every = SNAPSHOT_EVERY

    def __init__(self, shared: SharedState, registry: Registry = REGISTRY) -> None:
        super().__init__(shared)
        self.machine = Machine(registry, LIMITS)
        self.life = 0
        self.serial = 0
        self._reset()

    def _reset(self) -> None:
        self.me = 0
        self.group = 0
        """The global group's ID."""
        self.home = 0
        """The regional group's ID at the time `me` was assigned."""
        self.hard = HardState()
        self.meta = SnapshotMeta()
        self.image = b""
        """The global state at `meta`."""
        self.entries: list[Entry] = []
        """The entries after `meta`."""
        self._applied_bytes = 0
        """The size of the applied entries after `meta`."""
        self.applied = 0
        self.members = Members()
        """The membership at `applied`."""
        self.number = 0
        self.incoming = bytearray()
        self.installed: tuple[SnapshotMeta, bool] | None = None
        """The last snapshot received from another region, and whether it was valid."""
        self.fresh: deque[tuple[Entry, Outcome | None]] = deque(maxlen=FRESH_MAX)
        """Entries applied since the regional leader last checked. Not part of the replicated state."""

    @property
    def last(self) -> int:
        return self.meta.index + len(self.entries)

    def recovered(self) -> Recovered:
        """Return the state that a global core starts from, as if read from disk."""
        commit = max(min(self.hard.commit, self.last), self.applied)
        hard = HardState(self.hard.term, self.hard.vote, commit, self.hard.extra)
        return Recovered(hard, self.meta, tuple(self.entries))

    # -- commands

    def on_found(self, command: BootstrapGlobal) -> Outcome:
        if self.me:
            if not command.anew or command.me == self.me:
                return Outcome("conflict", self.shared.revision, self.me)
            self._reset()
            self.machine.clear()
        self.me, self.group, self.home = command.me, command.group, command.home
        if command.members.voters:
            self.applied, self.members = 1, command.members
            self._take_snapshot(1)
        return Outcome("", self.shared.revision)

    def on_regroup(self, command: Regroup) -> Outcome:
        return self._regroup(command, 0)

    def on_recover(self, command: Recover) -> Outcome:
        return self._regroup(command.regroup, command.floor)

    def _regroup(self, command: Regroup, floor: int) -> Outcome:
        """Start or join a replacement group. Starting one commits the whole local log, like `pilotfish consensus recover`."""
        if not self.me or command.me == self.me or command.home != self.home:
            return Outcome("conflict", self.shared.revision, self.me)
        serial = self.serial + FENCE
        if command.members.voters:
            self._apply(self.last)
            if floor:
                self.machine.kv.rise(floor)
            term = max(self.hard.term, self.entries[-1].term if self.entries else self.meta.term) + 1
            image = b"".join(self.machine.snapshot())
            digest = hashlib.sha256(image).digest()
            self.entries.clear()
            self._store_snapshot(SnapshotMeta(self.applied, term, command.members, 0, len(image), digest), image)
            self.members, self.hard = command.members, HardState(term, 0, self.applied)
        else:
            self._reset()
            self.machine.clear()
        self.me, self.group, self.home = command.me, command.group, command.home
        self.serial, self.number, self.installed = serial, 0, None
        self.incoming.clear()
        return Outcome("", self.shared.revision)

    def _advance_serial(self, life: int, serial: int) -> bool:
        """Advance to (life, serial), or return False if the command is a duplicate or from an earlier regional term."""
        if life < self.life or (life == self.life and serial <= self.serial):
            return False
        if life > self.life:
            self.number = 0
            self.incoming.clear()
            self.installed = None
        self.life, self.serial = life, serial
        return True

    def on_keep(self, command: PersistGlobal) -> Outcome:
        if not self._advance_serial(command.life, command.serial):
            return Outcome("conflict", self.shared.revision)
        for batch in command.batches:
            self._put(batch)
        if command.hard is not None:
            self.hard = command.hard
        self.number = max(self.number, command.number)
        self._apply(min(command.commit, self.last))
        return Outcome("", self.shared.revision)

    def _put(self, batch: tuple[Entry, ...]) -> None:
        first = batch[0].index
        if first <= self.meta.index or first > self.last + 1:
            # The core never requests this. Stop rather than continue from an inconsistent state.
            raise ValueError(f"global entry {first} in a log of {self.meta.index + 1} to {self.last}")
        del self.entries[first - self.meta.index - 1 :]
        self.entries.extend(batch)

    def _apply(self, commit: int) -> None:
        machine, base = self.machine, self.meta.index
        for entry in self.entries[self.applied - base : max(0, commit - base)]:
            self.fresh.append((entry, machine.apply(entry)))
            self._applied_bytes += len(entry.data)
            if entry.kind == MEMBERS:
                self.members = _members.decode(entry.data)
        self.applied = max(self.applied, commit)
        if self.applied - self.meta.index >= self.snapshot_every or self._applied_bytes >= max(LOG_BYTES, self.meta.size):
            self._take_snapshot(self.entries[self.applied - self.meta.index - 1].term)

    def _take_snapshot(self, term: int) -> None:
        image = b"".join(self.machine.snapshot())
        if len(image) > SNAPSHOT_BYTES_MAX and self.meta.index:
            return
        del self.entries[: self.applied - self.meta.index]
        self._store_snapshot(SnapshotMeta(self.applied, term, self.members, 0, len(image), hashlib.sha256(image).digest()), image)

    def _store_snapshot(self, meta: SnapshotMeta, image: bytes) -> None:
        self.meta, self.image = meta, image
        self._applied_bytes = 0

    def on_piece(self, command: SnapshotChunk) -> Outcome:
        if not self._advance_serial(command.life, command.serial):
            return Outcome("conflict", self.shared.revision)
        if command.offset == 0:
            self.incoming.clear()
        self.incoming[command.offset :] = command.data
        if command.last:
            data = bytes(self.incoming)
            self.incoming.clear()
            self.installed = (command.meta, self._install(command.meta, data))
        return Outcome("", self.shared.revision)

    def _install(self, meta: SnapshotMeta, data: bytes) -> bool:
        if hashlib.sha256(data).digest() != meta.digest or len(data) != meta.size:
            return False
        if meta.index <= self.applied:
            return True
        try:
            self.machine.restore([data])
        except SnapshotError:
            return False
        position = meta.index - self.meta.index - 1
        same = 0 <= position < len(self.entries) and self.entries[position].term == meta.term
        self.entries = self.entries[position + 1 :] if same else []
        self._store_snapshot(meta, data)
        self.applied, self.members = meta.index, meta.members
        return True

    # -- Part

    def has_capacity(self) -> bool:
        return True

    def is_unused(self) -> bool:
        return not self.me and not self.life and not self.serial

    def freeze(self) -> Iterator[Any]:
        fields = (self.hard, self.meta, self.applied, self.members, self.life, self.serial, self.number, bytes(self.incoming))
        head = (self.me, self.group, self.home, *fields)
        return _rows(msgspec.msgpack.encode(head), list(self.entries), self.image, self.machine.snapshot())

    def load(self, version: int, rows: Iterator[Any]) -> None:
        image, state = [], []
        for row in rows:
            kind, data = msgspec.convert(row, tuple[int, bytes])
            if kind == HEAD:
                self._load_head(data)
            elif kind == ENTRY:
                self.entries.append(msgspec.msgpack.decode(data, type=Entry))
            elif kind == IMAGE:
                image.append(data)
            else:
                state.append(data)
        self.image = b"".join(image)
        self._applied_bytes = sum(len(entry.data) for entry in self.entries[: self.applied - self.meta.index])
        self.machine.restore(state)

    def _load_head(self, data: bytes) -> None:
        kinds = tuple[int, int, int, HardState, SnapshotMeta, int, Members, int, int, int, bytes]
        head = msgspec.msgpack.decode(data, type=kinds)
        self.me, self.group, self.home, self.hard, self.meta, self.applied = head[:6]
        self.members, self.life, self.serial, self.number = head[6:10]
        self.incoming = bytearray(head[10])


def _rows(head: bytes, entries: list[Entry], image: bytes, state: Iterator[bytes]) -> Iterator[Any]:
    yield HEAD, head
    for entry in entries:
        yield ENTRY, msgspec.msgpack.encode(entry)
    for start in range(0, len(image), IMAGE_ROW_BYTES):
        yield IMAGE, image[start : start + IMAGE_ROW_BYTES]
    for chunk in state:
        yield STATE, chunk


def global_part(kind: Callable[[SharedState], GlobalPart] = GlobalPart) -> PartType:
    """Return the part to register in a regional state machine."""
    commands = (
        CommandType(BootstrapGlobal, GlobalPart.on_found),
        CommandType(PersistGlobal, GlobalPart.on_keep),
        CommandType(SnapshotChunk, GlobalPart.on_piece),
        CommandType(Regroup, GlobalPart.on_regroup),
        CommandType(Recover, GlobalPart.on_recover),
    )
    return PartType("global", VERSION, kind, commands)


def regional_registry() -> Registry:
    """Return the registry of an agent's own group. It always has the global part, so a log stays readable without `consensus.hierarchy`."""
    return Registry((*BUILT_IN, global_part()))
