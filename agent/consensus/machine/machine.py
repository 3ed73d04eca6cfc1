"""The state machine: applies log entries and returns outcomes.

The same entries produce byte-identical state on any host, hash seed or clock. Callers read the parts directly (such as
`machine.kv.records`) between calls to `apply`, and must not modify them.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final

from agent.consensus.machine.barriers import BARRIERS_PART, Barriers
from agent.consensus.machine.bounds import BOUNDS, Bounds
from agent.consensus.machine.commands import Delete, DeleteRange, Idempotent, Put, Txn
from agent.consensus.machine.config import Limits
from agent.consensus.machine.counters import COUNTERS_PART, Counters
from agent.consensus.machine.envelope import UNREADABLE, unseal
from agent.consensus.machine.idempotency import ONCE, IdempotencyTable
from agent.consensus.machine.kv import VERSION, Store
from agent.consensus.machine.leases import LEASES, Leases
from agent.consensus.machine.locks import ELECTIONS_PART, LOCKS_PART, Elections, Locks
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.registry import CommandType, Footprint, Part, PartType, Registry, UnknownCommand
from agent.consensus.machine.sessions import SESSIONS, Sessions
from agent.consensus.machine.shared import SharedState
from agent.consensus.machine.snapshot import Restored, Snapshot, digest_of, read_snapshot
from agent.consensus.replica.log import COMMAND, Entry


def _put_footprint(command: Put) -> Footprint:
    # Lease IDs come from a shared counter and an existing lease may expire, so leased puts must run in log order.
    return None if command.lease or command.ttl_ms else frozenset((b"kv/" + command.key,))


def _delete_footprint(command: Delete) -> Footprint:
    return frozenset((b"kv/" + command.key,))


KV: Final = PartType(
    "kv",
    VERSION,
    Store,
    (
        CommandType(Put, Store.on_put, keys=_put_footprint),
        CommandType(Delete, Store.on_delete, keys=_delete_footprint),
        CommandType(DeleteRange, Store.on_delete_range),
        CommandType(Txn, Store.on_txn),
    ),
)


BUILT_IN: Final = (BOUNDS, LEASES, KV, LOCKS_PART, ELECTIONS_PART, COUNTERS_PART, BARRIERS_PART, SESSIONS, ONCE)


def built_in() -> Registry:
    """Return a registry of the built-in parts. Add any other parts before creating a machine from it."""
    return Registry(BUILT_IN)


class Machine:
    """The replicated state. `registry` and the initial `limits` must be identical on all members."""

    def __init__(self, registry: Registry | None = None, limits: Limits | None = None) -> None:
        self.registry = registry if registry is not None else built_in()
        self._initial_limits = limits if limits is not None else Limits()
        self.generation = 0
        """Incremented whenever the state is replaced, as by a snapshot."""
        self._set(SharedState(self._initial_limits), {})

    def _set(self, shared: SharedState, parts: dict[str, Part]) -> None:
        """Install the given state, creating empty parts if `parts` is empty."""
        registry = self.registry
        self.shared = shared
        self.parts = parts or {name: kind.make(shared) for name, kind in registry.parts.items()}
        self._decode: Callable[[bytes], Any] = registry.envelopes().decode
        self._apply: dict[type, Callable[[Any], Outcome]] = {}
        for name, kind in registry.parts.items():
            part = self.parts[name]
            for command in kind.commands:
                self._apply[command.structure] = getattr(part, command.apply.__name__)
        self.bounds = self._part("bounds", Bounds)
        self.kv = self._part("kv", Store)
        self.leases = self._part("leases", Leases)
        self.locks = self._part("locks", Locks)
        self.elections = self._part("elections", Elections)
        self.counters = self._part("counters", Counters)
        self.barriers = self._part("barriers", Barriers)
        self.sessions = self._part("sessions", Sessions)
        self.once = self._part("once", IdempotencyTable)
        self.leases.holders = [part for part in self.parts.values() if part is not self.leases]
        self.once.execute = self._execute

    def _part[PartT: Part](self, name: str, kind: type[PartT]) -> PartT:
        part = self.parts[name]
        assert isinstance(part, kind)
        return part

    # -- queries

    @property
    def index(self) -> int:
        """Index of the last applied entry."""
        return self.shared.index

    @property
    def time_ms(self) -> int:
        """Machine time."""
        return self.shared.time_ms

    @property
    def revision(self) -> int:
        """Revision of the key-value store."""
        return self.shared.revision

    def next_due(self) -> int:
        """Return a lower bound on the next expiry, in machine time (ms), or `NEVER_MS`."""
        return self.shared.due_ms

    def has_capacity(self) -> bool:
        """Whether there is enough headroom below the limits to execute commands out of log order."""
        return all(part.has_capacity() for part in self.parts.values())

    def watch(self, watched: bool) -> None:
        """Enable or disable change tracking. While it is enabled, the caller must call `take_touched` regularly."""
        self.shared.watched = watched
        self.shared.touched.clear()

    def take_touched(self) -> set[tuple[str, bytes]]:
        """(part, name) of the locks, elections, counters and barriers that have changed since the last call."""
        taken = self.shared.touched
        if taken:
            self.shared.touched = set()
        return taken

    # -- snapshots

    def snapshot(self) -> Snapshot:
        """Return a point-in-time snapshot whose chunks are consumed between commands, on the same thread.

        Starting one costs 0.3 ms for the key-value store regardless of key count (measured with 1,000,000 keys and 65,536 events). Changing
        a key that has not been serialized yet saves its old record, which doubles the cost of that change. Leases, locks and sessions are
        copied immediately: 50 ms for 100,000 leases.
        """
        return Snapshot(self.registry, self.shared, self.parts)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state with a snapshot. On SnapshotError the state is unchanged."""
        self.adopt(read_snapshot(self.registry, chunks))

    def adopt(self, restored: Restored) -> None:
        """Install the result of `read_snapshot`, which may have run on another thread, and increment `generation`."""
        restored.shared.watched = self.shared.watched
        self._set(restored.shared, restored.parts)
        self.generation += 1

    def clear(self, index: int = 0) -> None:
        """Reset to a new group's empty state at `index`."""
        shared = SharedState(self._initial_limits)
        shared.index = index
        self.adopt(Restored(shared, {}))

    def digest(self) -> bytes:
        """SHA-256 of the whole state; costs as much as a snapshot."""
        return digest_of(self.snapshot())

    # -- applying entries

    def apply(self, entry: Entry) -> Outcome | None:
        """Apply the next entry. Raises UnknownCommand, after which this member must stop."""
        shared = self.shared
        shared.index = entry.index
        if entry.kind != COMMAND:
            return None
        try:
            envelope = self._decode(entry.data)
        except UNREADABLE:
            return self._unreadable(entry.data)
        time_ms: int = envelope.time_ms
        if time_ms > shared.time_ms:
            shared.time_ms = time_ms
            if time_ms >= shared.due_ms:
                self._expire()
        command = envelope.command
        if not envelope.session:
            return self._apply[type(command)](command)
        session = self.sessions.table.get(envelope.session)
        if session is None:
            return Outcome("session_not_found", shared.revision)
        lease = session.lease
        lease.expires_ms = shared.time_ms + lease.ttl_ms
        request: int = envelope.request
        stored = session.outcomes.get(request)
        if stored is not None:
            return Outcome(stored.error, stored.revision, stored.value, replayed=True)
        if request <= session.floor:
            return Outcome("request_too_old", shared.revision)
        outcome = self._apply[type(command)](command)
        session.keep(request, outcome, shared.limits.session_bytes)
        acked: int = envelope.acked
        if session.floor < acked < request:
            session.forget(acked)
        return outcome

    def _execute(self, data: bytes) -> Outcome:
        """Execute the command nested in an `Idempotent` command."""
        try:
            command = self.registry.decode(data)
        except UNREADABLE:
            self._stop_if_unknown(data)
            return Outcome("malformed", self.shared.revision)
        if isinstance(command, Idempotent):
            return Outcome("malformed", self.shared.revision)
        return self._apply[type(command)](command)

    def _unreadable(self, data: bytes) -> Outcome:
        """Handle an undecodable entry. A malformed one is a no-op on every member, but a newer version's command must not be skipped."""
        try:
            sealed = unseal(data)
        except UNREADABLE:
            return Outcome("malformed", self.shared.revision)
        self._stop_if_unknown(bytes(sealed.command))
        return Outcome("malformed", self.shared.revision)

    def _stop_if_unknown(self, command: bytes) -> None:
        tag = self.registry.unknown(command)
        if tag:
            raise UnknownCommand(f"entry {self.shared.index}: command {tag!r} is unknown to this build; install the version that knows it")

    def _expire(self) -> None:
        shared = self.shared
        shared.due_ms = min(self.leases.expire(), self.once.expire())
