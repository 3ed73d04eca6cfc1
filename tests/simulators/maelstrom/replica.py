"""An in-memory replica host for Maelstrom nodes.

The log is lost when the process exits, so a node id must not be reused. This is safe under Maelstrom's network partitions,
but not under a nemesis that restarts processes.
"""

from collections import deque
from collections.abc import Callable
from hashlib import sha256
from random import Random
from typing import Any, Final

from agent.consensus.machine.envelope import seal
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.core import Raft
from agent.consensus.raft.wire import WireError, decode, encode
from agent.consensus.replica.io import (
    Applied,
    Changed,
    Chunk,
    Compact,
    Deliver,
    Input,
    Persist,
    Propose,
    Proposed,
    Read,
    ReadChunk,
    ReadReady,
    Receive,
    Refused,
    Send,
    SnapshotStored,
    SnapshotTaken,
    StoreChunk,
    Stored,
    Wake,
)
from agent.consensus.replica.log import HardState, Members, Peer, Recovered, SnapshotMeta

SNAPSHOT_ENTRIES: Final = 10_000

Answer = Callable[[Outcome | None, str], None]
"""Receives the outcome, or None and a reason (`REFUSALS` in `consensus/replica/io.py`) if the command will never execute."""


class MemoryReplica:
    """`names` lists all nodes, identically on each. `send(name, data)` sends to another node. `now` is monotonic seconds."""

    def __init__(
        self, name: str, names: list[str], machine: Machine, send: Callable[[str, bytes], object], now: Callable[[], float], random: Random
    ) -> None:
        self.machine = machine
        self.names = names
        self._send = send
        self._now = now
        self._ids = {other: number for number, other in enumerate(names, 1)}
        peers = tuple(Peer(number, other) for other, number in self._ids.items())
        self._members = Members(voters=tuple(sorted(self._ids.values())), peers=peers)
        beginning = SnapshotMeta(1, 1, self._members)
        self._core = Raft(self._ids[name], RaftConfig(), random, Recovered(HardState(term=1, commit=1), beginning), now())
        self._me = self._ids[name]
        self._snapshot = beginning
        self._data = b""
        self._incoming = bytearray()
        self._inputs: deque[Input] = deque()
        self._stepping = False
        self._ticket = 0
        self._commands: dict[int, Answer] = {}
        self._places: dict[int, tuple[int, Answer]] = {}
        self._reads: dict[int, Callable[[bool], None]] = {}
        self._unapplied: list[tuple[int, Callable[[bool], None]]] = []
        self._led_since = 0.0
        self._led_time_ms = 0
        self._carry: dict[type, Callable[[Any], object]] = {
            Persist: self._persist,
            Send: lambda effect: self._send(self.names[effect.to - 1], encode(effect.message)),
            Deliver: self._deliver,
            Proposed: self._proposed,
            Refused: self._refused,
            ReadReady: self._read_ready,
            ReadChunk: self._read_chunk,
            StoreChunk: self._store_chunk,
            Compact: lambda effect: None,
            Changed: self._changed,
        }

    @property
    def leader(self) -> str:
        """The leader's name, or empty if unknown."""
        leader = self._core.leader
        return self.names[leader - 1] if leader else ""

    @property
    def leads(self) -> bool:
        return self._core.leader == self._me

    def next_wake(self) -> float:
        return self._core.next_wake()

    def wake(self) -> None:
        self._feed(Wake())

    def receive(self, sender: str, data: bytes) -> None:
        """Raises WireError for a malformed message and KeyError for an unknown sender."""
        self._feed(Receive(self._ids[sender], decode(data)))

    def propose(self, command: bytes, callback: Answer) -> None:
        """Propose a command. Followers refuse with `not_leader`. The callback may never be called."""
        self._ticket += 1
        self._commands[self._ticket] = callback
        time_ms = self._led_time_ms + int((self._now() - self._led_since) * 1000.0) if self.leads else 0
        self._feed(Propose(((self._ticket, seal(time_ms, 0, 0, 0, command)),)))

    def read(self, ready: Callable[[bool], None]) -> None:
        """Call `ready(True)` once everything committed before this call is applied, or `ready(False)` if the read is refused."""
        self._ticket += 1
        self._reads[self._ticket] = ready
        self._feed(Read(self._ticket))

    # -- inputs and effects, each processed in order

    def _feed(self, event: Input) -> None:
        self._inputs.append(event)
        if self._stepping:
            return
        self._stepping = True
        try:
            while self._inputs:
                for effect in self._core.step(self._now(), self._inputs.popleft()):
                    self._carry[type(effect)](effect)
        finally:
            self._stepping = False

    def _persist(self, effect: Persist) -> None:
        # The core holds the entries in memory; nothing is written to disk.
        self._inputs.append(Stored(effect.number))

    def _changed(self, effect: Changed) -> None:
        if effect.role == "leader":
            self._led_since, self._led_time_ms = self._now(), self.machine.time_ms

    def _proposed(self, effect: Proposed) -> None:
        callback = self._commands.pop(effect.ticket)
        before = self._places.pop(effect.index, None)
        if before is not None:
            before[1](None, "lost")
        self._places[effect.index] = (effect.term, callback)

    def _refused(self, effect: Refused) -> None:
        callback = self._commands.pop(effect.ticket, None)
        if callback is not None:
            callback(None, effect.reason)
        else:
            self._reads.pop(effect.ticket)(False)

    def _deliver(self, effect: Deliver) -> None:
        for entry in effect.entries:
            outcome = self.machine.apply(entry)
            term, callback = self._places.pop(entry.index, (0, None))
            if callback is not None:
                if term == entry.term:
                    callback(outcome, "")
                else:
                    callback(None, "lost")
        last = effect.entries[-1]
        self._inputs.append(Applied(last.index))
        self._answer_reads()
        if last.index - self._snapshot.index >= SNAPSHOT_ENTRIES:
            data = b"".join(self.machine.snapshot())
            meta = SnapshotMeta(last.index, last.term, self._members, 0, len(data), sha256(data).digest())
            self._snapshot, self._data = meta, data
            self._inputs.append(SnapshotTaken(meta))

    def _read_ready(self, effect: ReadReady) -> None:
        self._unapplied.append((effect.index, self._reads.pop(effect.ticket)))
        self._answer_reads()

    def _answer_reads(self) -> None:
        index = self.machine.index
        ready = [read for at, read in self._unapplied if at <= index or at <= self._snapshot.index]
        if ready:
            self._unapplied = [(at, read) for at, read in self._unapplied if at > index and at > self._snapshot.index]
            for read in ready:
                read(True)

    # -- snapshots

    def _read_chunk(self, effect: ReadChunk) -> None:
        data = self._data[effect.offset : effect.offset + effect.size] if effect.meta == self._snapshot else None
        self._inputs.append(Chunk(effect.to, effect.meta, effect.offset, data))

    def _store_chunk(self, effect: StoreChunk) -> None:
        if effect.offset == 0:
            self._incoming.clear()
        self._incoming[effect.offset :] = effect.data
        if not effect.last:
            return
        data, meta = bytes(self._incoming), effect.meta
        valid = sha256(data).digest() == meta.digest
        if valid:
            self.machine.restore([data])
            self._snapshot, self._data = meta, data
            # The outcomes of commands covered by the snapshot are unknown, so they get no response.
            self._places = {index: place for index, place in self._places.items() if index > meta.index}
        self._inputs.append(SnapshotStored(meta, valid))
        if valid:
            self._answer_reads()


__all__ = ["MemoryReplica", "WireError"]
