"""Presence: the Yjs awareness protocol. Each client publishes a JSON state with a clock, and renews it every 15 seconds.

Presence is relayed like an edit, but never stored. An agent queries the other agents' states once, when it loads the room.

A y-websocket client accepts a state only if its clock is higher than the last one that it saw. It keeps those clocks when it disconnects,
so after a reconnect it ignores unchanged states, as it does with the reference server. The agent has no safe remedy. If it raised the
clocks, each participant's next update would be ignored. If it sent participants their own departure, applications would see their own user
leave.
"""

import json
from collections.abc import Collection
from typing import Final, NamedTuple

from agent.documents.yjs.encoding import MalformedError, Reader, parse_json, prefixed, uints

TIMEOUT_S: Final = 30.0
STATE_BYTES_MAX: Final = 512 * 1024
STATES_PER_MESSAGE_MAX: Final = 16_384
CLIENTS_PER_CONNECTION_MAX: Final = 16
"""A browser tab also relays the states of its sibling tabs."""
LEFT: Final = b"null"
USER_FIELD: Final = "verifiedUser"
_USER_BYTES_MAX: Final = 8192
"""What another agent may have added to a state."""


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


def _checked(state: State, user: str | None) -> State | None:
    """With the user's name added. None if it names another user: it is forged, or relayed from another tab's connection."""
    bytes_max = STATE_BYTES_MAX + _USER_BYTES_MAX if user is None else STATE_BYTES_MAX
    if len(state.json) > bytes_max:
        raise MalformedError(f"presence state larger than {STATE_BYTES_MAX} bytes")
    value = parse_json(state.json)
    if user is None or not isinstance(value, dict):
        return state
    if USER_FIELD in value:
        return state if user and value[USER_FIELD] == user else None
    if not user:
        return state
    # The client's own encoding stays, because decoding and encoding it again could change its numbers.
    opened = state.json.rstrip().removesuffix(b"}")
    separator = b"," if value else b""
    field = json.dumps({USER_FIELD: user}).removeprefix("{").encode()
    return state._replace(json=opened + separator + field)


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
        """The states of the clients that have not left."""
        entries = [entry for entry in self._entries.values() if entry.state.json != LEFT]
        return [entry.state for entry in entries if entry.owner is not None or not local_only]

    def departures(self, states: list[State]) -> list[State]:
        """The recorded departures that override these states. A client that receives its own announces itself with a higher clock."""
        known = (self._entries.get(state.client) for state in states if state.json != LEFT)
        return [entry.state for entry in known if entry is not None and entry.state.json == LEFT]

    def apply(self, states: list[State], owner: object, now: float, user: str | None = None) -> list[State]:
        """Record and return the states that are new. Raises MalformedError, and then records none.

        `user` is the one in the sender's token, which may be empty, or None for a trusted sender.
        """
        checked = [_checked(state, user) for state in states if self._is_newer(state, owner)]
        accepted = [state for state in checked if state and (owner is None or self._claim(state.client, owner))]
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
