"""Presence: the Yjs awareness protocol. Each client publishes a JSON state with a clock, and renews it every 15 seconds."""

from collections.abc import Collection
from typing import Final, NamedTuple

from agent.core.yjs.encoding import MalformedError, Reader, parse_json, prefixed, uints

TIMEOUT_S: Final = 30.0
STATE_BYTES_MAX: Final = 65_536
STATES_PER_MESSAGE_MAX: Final = 16_384
CLIENTS_PER_CONNECTION_MAX: Final = 16
"""A browser tab also relays the states of its sibling tabs."""
LEFT: Final = b"null"


class State(NamedTuple):
    client: int
    clock: int
    json: bytes


def encode_states(states: Collection[State]) -> bytes:
    return uints(len(states)) + b"".join(uints(state.client, state.clock) + prefixed(state.json) for state in states)


def decode_states(payload: bytes) -> list[State]:
    """Raises MalformedError. `Awareness.apply` validates the JSON, because most states are echoes that it ignores."""
    reader = Reader(payload)
    states = [State(reader.uint(), reader.uint(), reader.prefixed()) for _ in range(reader.uint(STATES_PER_MESSAGE_MAX))]
    reader.finish()
    return states


class _Entry(NamedTuple):
    state: State
    owner: object
    updated_at: float


class Awareness:
    """One room's states. An owner is a local connection, or None for clients of other agents."""

    __slots__ = ("_entries", "_owned")

    def __init__(self) -> None:
        self._entries: dict[int, _Entry] = {}
        self._owned: dict[object, set[int]] = {}

    def present(self, local_only: bool = False) -> list[State]:
        return [state for state, owner, _ in self._entries.values() if state.json != LEFT and not (local_only and owner is None)]

    def departures(self, states: list[State]) -> list[State]:
        """The recorded departures that override these states. A client that receives its own announces itself with a higher clock."""
        known = (self._entries.get(state.client) for state in states if state.json != LEFT)
        return [entry.state for entry in known if entry is not None and entry.state.json == LEFT]

    def apply(self, states: list[State], owner: object, now: float) -> list[State]:
        """Record and return the states that are new. Raises MalformedError, and then records none."""
        newer = [state for state in states if self._is_newer(state, owner)]
        for state in newer:
            if len(state.json) > STATE_BYTES_MAX:
                raise MalformedError(f"presence state larger than {STATE_BYTES_MAX} bytes")
            parse_json(state.json)
        accepted = [state for state in newer if owner is None or self._claim(state.client, owner)]
        for state in accepted:
            self._entries[state.client] = _Entry(state, owner, now)
        return accepted

    def _is_newer(self, state: State, owner: object) -> bool:
        entry = self._entries.get(state.client)
        if entry is None:
            return state.json != LEFT
        if state.clock == entry.state.clock:
            return state.json == LEFT and entry.state.json != LEFT and entry.owner is owner
        return state.clock > entry.state.clock

    def _claim(self, client: int, owner: object) -> bool:
        owned = self._owned.setdefault(owner, set())
        if len(owned) < CLIENTS_PER_CONNECTION_MAX:
            owned.add(client)
        return client in owned

    def disconnect(self, owner: object, now: float) -> list[State]:
        """Record and return the departures of a closed connection's clients."""
        departures = []
        for client in self._owned.pop(owner, ()):
            entry = self._entries.get(client)
            if entry is not None and entry.owner is owner:
                departures.append(entry.state._replace(json=LEFT))
                self._entries[client] = _Entry(departures[-1], None, now)
        return departures

    def expire(self, now: float) -> list[State]:
        """Forget states that were not renewed, and return their departures."""
        expired = [entry.state for entry in self._entries.values() if now - entry.updated_at > TIMEOUT_S]
        for state in expired:
            del self._entries[state.client]
        return [state._replace(json=LEFT) for state in expired if state.json != LEFT]
