"""A simulated PBFT member: its core, its disk and a state machine that hashes the applied entries."""

from collections.abc import Callable
from hashlib import sha256
from math import inf

import msgspec

from agent.consensus.modes.core.epochs import Epochs
from agent.consensus.pbft.core import Pbft
from agent.consensus.replica import io
from agent.consensus.replica.log import Entry, HardState, Recovered, SnapshotMeta
from tests.simulators.engine import Engine

FSYNC_S = 0.001
SendTo = Callable[[int, int, object], None]


class Disk:
    """The state that survives a crash: synced batches, in order."""

    def __init__(self, snapshot: SnapshotMeta, data: bytes) -> None:
        self.hard = HardState()
        self.entries: list[Entry] = []
        self.snapshots: dict[int, tuple[SnapshotMeta, bytes]] = {snapshot.index: (snapshot, data)}

    def write(self, persist: io.Persist) -> None:
        """Apply a batch like the real log (`consensus/wal/core/log.py`), which never overwrites committed entries."""
        if persist.entries:
            first = persist.entries[0].index
            assert first > self.hard.commit, f"an entry at index {first}, up to {self.hard.commit} is committed"
            assert first <= self.last + 1, f"an entry at index {first}, and the log ends at {self.last}"
            self.entries = [entry for entry in self.entries if entry.index < first]
            self.entries.extend(persist.entries)
        if persist.hard is not None:
            self.hard = persist.hard
            assert self.hard.commit <= self.last, f"up to {self.hard.commit} is committed, and the log ends at {self.last}"

    @property
    def last(self) -> int:
        return max(self.entries[-1].index if self.entries else 0, max(self.snapshots))

    def recovered(self) -> tuple[Recovered, bytes]:
        meta, data = self.snapshots[max(self.snapshots)]
        entries: list[Entry] = []
        for entry in self.entries:
            if entry.index == meta.index + 1 + len(entries):
                entries.append(entry)
        return Recovered(self.hard, meta, tuple(entries)), data


class Machine:
    """`digest` depends on everything that was applied, in order."""

    def __init__(self, data: bytes, term: int = 0) -> None:
        self.index, self.digest = msgspec.msgpack.decode(data, type=tuple[int, bytes])
        self.term = term

    def apply(self, entry: Entry) -> None:
        assert entry.index == self.index + 1, f"index {entry.index} after {self.index}"
        self.index, self.term = entry.index, entry.term
        self.digest = sha256(self.digest + msgspec.msgpack.encode(entry)).digest()

    def to_bytes(self) -> bytes:
        return msgspec.msgpack.encode((self.index, self.digest))


BEGINNING = Machine(msgspec.msgpack.encode((0, b""))).to_bytes()


class Node[CoreT: Pbft | Epochs]:
    """A simulated member. It reports to the oracle through `on_entry(node, entry)` and `on_answer(node, effect)`."""

    def __init__(
        self,
        engine: Engine,
        me: int,
        make: Callable[[int, Recovered], CoreT],
        send: SendTo,
        snapshot: SnapshotMeta,
        data: bytes = BEGINNING,
    ) -> None:
        self.engine = engine
        self.me = me
        self.up = True
        self.make = make
        self.send_to = send
        self.disk = Disk(snapshot, data)
        self.machine = Machine(data, snapshot.term)
        self.on_entry: Callable[[Node[CoreT], Entry], None] = lambda node, entry: None
        self.on_answer: Callable[[Node[CoreT], io.Effect], None] = lambda node, effect: None
        self.life = 0
        self.fsync_s = FSYNC_S
        self.disk_busy_until = 0.0
        self.wake_at = inf
        self.incoming = b""
        self.snapshot_every = 0
        """Entries between automatic snapshots. With 0, snapshots are taken only on request."""
        self.last_snapshot = 0
        self.core = make(me, self.disk.recovered()[0])
        self.schedule()

    # -- driving

    def feed(self, event: io.Input) -> None:
        if not self.up:
            return
        effects = self.core.step(self.engine.now, event)
        for effect in effects:
            self.carry_out(effect)
        self.schedule()

    def schedule(self) -> None:
        due = max(self.core.next_wake(), self.engine.now)
        if due < self.wake_at:
            self.wake_at = due
            self.engine.at(due, self._wake, self.life, due)

    def _wake(self, life: int, due: float) -> None:
        if life == self.life and due == self.wake_at and self.up:
            self.wake_at = inf
            self.feed(io.Wake())

    def carry_out(self, effect: io.Effect) -> None:
        if isinstance(effect, io.Persist):
            self.disk_busy_until = max(self.disk_busy_until, self.engine.now) + self.fsync_s
            self.engine.at(self.disk_busy_until, self._stored, self.life, effect)
        elif isinstance(effect, io.Send):
            self.send_to(self.me, effect.to, effect.message)
        elif isinstance(effect, io.Deliver):
            for entry in effect.entries:
                self.machine.apply(entry)
                self.on_entry(self, entry)
            if self.snapshot_every and self.machine.index - self.last_snapshot >= self.snapshot_every:
                self._take_snapshot()
        elif isinstance(effect, io.TakeSnapshot):
            assert effect.index == self.machine.index
            self._take_snapshot()
        elif isinstance(effect, io.ReadChunk):
            self._read_chunk(effect)
        elif isinstance(effect, io.StoreChunk):
            self._store_chunk(effect)
        elif isinstance(effect, io.Compact):
            self.disk.entries = [entry for entry in self.disk.entries if entry.index > effect.index]
        else:
            self.on_answer(self, effect)

    def _take_snapshot(self) -> None:
        machine = self.machine
        data = machine.to_bytes()
        self.last_snapshot = machine.index
        meta = SnapshotMeta(machine.index, machine.term, self.core.members, 0, len(data), sha256(data).digest())
        self.engine.after(0.01, self._snapshot_taken, self.life, meta, data)

    def _stored(self, life: int, persist: io.Persist) -> None:
        if life == self.life and self.up:
            self.disk.write(persist)
            self.feed(io.Stored(persist.number))

    def _snapshot_taken(self, life: int, meta: SnapshotMeta, data: bytes) -> None:
        if life == self.life and self.up:
            self.disk.snapshots = {**self.disk.snapshots, meta.index: (meta, data)}
            for index in sorted(self.disk.snapshots)[:-2]:
                del self.disk.snapshots[index]
            self.feed(io.SnapshotTaken(meta))

    def _read_chunk(self, effect: io.ReadChunk) -> None:
        found = self.disk.snapshots.get(effect.meta.index)
        data = None if found is None or found[0] != effect.meta else found[1][effect.offset : effect.offset + effect.size]
        self.engine.after(0.0005, self.feed, io.Chunk(effect.to, effect.meta, effect.offset, data))

    def _store_chunk(self, effect: io.StoreChunk) -> None:
        self.incoming = (b"" if not effect.offset else self.incoming) + effect.data
        if effect.last:
            data, meta = self.incoming, effect.meta
            right = sha256(data).digest() == meta.digest
            if right:
                self.disk.snapshots[meta.index] = (meta, data)
                self.disk.entries = [entry for entry in self.disk.entries if entry.index > meta.index]
                self.machine = Machine(data, meta.term)
            self.engine.after(FSYNC_S, self._snapshot_stored, self.life, meta, right)

    def _snapshot_stored(self, life: int, meta: SnapshotMeta, ok: bool) -> None:
        if life == self.life:
            self.feed(io.SnapshotStored(meta, ok))

    # -- faults

    def crash(self) -> None:
        """Simulate a power loss, which discards unsynced writes."""
        self.up = False
        self.life += 1
        self.wake_at = inf

    def restart(self) -> None:
        if self.up:
            return
        recovered, data = self.disk.recovered()
        self.machine = Machine(data, recovered.snapshot.term)
        self.last_snapshot = recovered.snapshot.index
        self.core = self.make(self.me, recovered)
        self.up = True
        self.disk_busy_until = 0.0
        self.schedule()
