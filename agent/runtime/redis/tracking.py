"""Redis's server-assisted client-side caching on the connections that values are read on (RESP3, CLIENT TRACKING, default mode, OPTIN).

Each connection asks for it when it is made; a read whose value is to be kept is preceded by CLIENT CACHING YES, so that the server
remembers the key for that connection, and says on it, once, when the key changes, expires, is evicted or moves away. Default mode
rather than broadcast: a server then says no more than was read, where broadcast says every write to every agent
(docs/design/caching.md on coherence has the measurement). The rules of what may be trusted are `core.objects.guards`.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from agent.core.objects.guards import Guard, Guards, PendingRead, TrackingToken

HELLO: Final = ("CLIENT", "TRACKING", "ON", "OPTIN")
"""To be said once on each connection."""
REMEMBER: Final = b"*3\r\n$6\r\nCLIENT\r\n$7\r\nCACHING\r\n$3\r\nYES\r\n"
"""CLIENT CACHING YES: right before a read whose value may be kept."""


class Wire(Protocol):
    """A connection to a primary: the part of a client's that this needs. A new object for each life."""

    def call(self, *words: bytes | str | int) -> "asyncio.Future[Any]":
        """The answer to one command; answers come in the order of the commands."""
        ...


class Tracker:
    """Of one tier. The tier's client says `up`, `lost`, `push`, `asks` and `failed`; whoever caches asks `begin`, `end` and `trusts`.

    changed: told the keys that changed, so that what is held of them goes. beat_s: seconds between beats of a connection."""

    def __init__(self, guards: Guards, beat_s: float, changed: Callable[[Sequence[bytes]], None]) -> None:
        self.guards = guards
        self.refusals = 0
        """Connections that do not tell of changes: an old server, or rights that lack CLIENT."""
        self.refusal = ""
        self.told: Callable[[str], None] = lambda text: None
        """Hears of each new refusal."""
        self._beat_s = beat_s
        self._changed = changed
        self._loop = asyncio.get_running_loop()
        self._wires: dict[Wire, Guard] = {}
        self._timers: dict[Wire, asyncio.Handle] = {}

    # -- what the client says

    def up(self, wire: Wire, name: str, sent_at: float) -> None:
        """HELLO was sent then (the loop's time), and has been answered well."""
        guard = self._wires[wire] = Guard(name)
        self.guards.confirm(guard, sent_at)
        self._timers[wire] = self._loop.call_later(self._beat_s, self._beat, wire, guard)

    def refused(self, text: str) -> None:
        """The server does not tell of changes: what is read on that connection is not kept."""
        self.refusals += 1
        if text[:200] != self.refusal:
            self.refusal = text[:200]
            self.told(self.refusal)

    def lost(self, wire: Wire) -> None:
        guard = self._wires.pop(wire, None)
        if guard is not None:
            self._timers.pop(wire).cancel()
            self.guards.lose(guard)

    def renew(self, wire: Wire) -> None:
        """The server may not hear of all changes any more: what was read there is stale, and what is read from the next answered beat
        on is warranted again."""
        guard = self._wires.get(wire)
        if guard is not None:
            self.lost(wire)
            fresh = self._wires[wire] = Guard(guard.name)
            self._timers[wire] = self._loop.call_soon(self._beat, wire, fresh)

    def push(self, wire: Wire, message: Sequence[Any]) -> None:
        """What the server said without having been asked, in its place among the answers."""
        if len(message) != 2 or message[0] != b"invalidate":
            return
        keys = message[1]
        if keys is None:
            guard = self._wires.get(wire)
            if guard is not None:
                self.guards.flush(guard)
        else:
            self.guards.change(keys)
            self._changed(keys)

    def asks(self, key: bytes, wire: Wire) -> bool:
        """A read of the key is about to be sent on that connection. Whether the server is to remember it."""
        if not self.guards.wants(key):
            return False
        guard = self._wires.get(wire)
        self.guards.ask(key, guard)
        return guard is not None

    def failed(self, key: bytes) -> None:
        """It brought no answer."""
        self.guards.doubt(key)

    # -- what the cache asks

    def begin(self, key: bytes) -> PendingRead:
        """Before a read (`Guards.begin`)."""
        return self.guards.begin(key)

    def end(self, mark: PendingRead) -> TrackingToken | None:
        """After it (`Guards.end`)."""
        return self.guards.end(mark)

    def trusts(self, seal: TrackingToken) -> bool:
        return self.guards.trusts(seal, self._loop.time())

    # -- for people

    def standing(self) -> tuple[int, int]:
        """Connections that are trusted now, and all."""
        now = self._loop.time()
        return sum(self.guards.stands(guard, now) for guard in self._wires.values()), len(self._wires)

    def close(self) -> None:
        for wire in list(self._wires):
            self.lost(wire)

    def _beat(self, wire: Wire, guard: Guard) -> None:
        """An answer proves that all that was said before it has come. None proves nothing: the horizon passes by itself."""
        sent_at = self._loop.time()
        self._timers[wire] = self._loop.call_later(self._beat_s, self._beat, wire, guard)

        def answered(answer: "asyncio.Future[Any]") -> None:
            if not answer.cancelled() and answer.exception() is None and answer.result() == b"PONG" and self._wires.get(wire) is guard:
                self.guards.confirm(guard, sent_at)

        wire.call("PING").add_done_callback(answered)
