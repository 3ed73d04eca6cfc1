"""Sends a room's edits and presence to its clients, in batches while the room is busy."""

import asyncio
from collections.abc import Callable
from typing import Final

from agent.documents.yjs.awareness import State, encode_states
from agent.documents.yjs.messages import Kind
from agent.documents.yjs.update import Update, combined
from agent.roleplay.rooms.frames import frame, frame_pieces
from agent.roleplay.rooms.interfaces import Client

PAUSE_PER_CLIENT_S: Final = 0.001
"""Socket writes dominate the cost, so larger rooms pause longer between broadcasts. An edit in a quiet room is sent at once."""
PAUSE_MAX_S: Final = 0.04


class Broadcaster:
    """Writes one room's updates and presence to its clients."""

    def __init__(self) -> None:
        self.clients: set[Client] = set()
        self._loop = asyncio.get_running_loop()
        self._updates: list[Update] = []
        self._states: dict[int, State] = {}
        self._paused_writers: list[Callable[[], None]] = []
        self._scheduled = False
        self._next_at = 0.0

    def send_update(self, update: Update) -> None:
        self._updates.append(update)
        self._schedule()

    def send_presence(self, states: list[State]) -> None:
        if states:
            self._states.update((state.client, state) for state in states)
            self._schedule()

    @property
    def pause_s(self) -> float:
        return min(PAUSE_PER_CLIENT_S * len(self.clients), PAUSE_MAX_S)

    def before_next(self, resume: Callable[[], None]) -> None:
        """Resume a paused writer just in time for its edits to make the next broadcast."""
        self._paused_writers.append(resume)
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            self._loop.call_at(self._next_at, self._on_due)

    def _on_due(self) -> None:
        writers, self._paused_writers = self._paused_writers, []
        if writers:
            self._loop.call_soon(self._loop.call_soon, self._flush)  # two iterations, so that their sockets are polled first
        else:
            self._flush()
        for resume in writers:
            resume()

    def _flush(self) -> None:
        updates, self._updates = self._updates, []
        states, self._states = self._states, {}
        self._scheduled = False
        frames = b"".join(frame_pieces(Kind.UPDATE, combined(updates).pieces())) if updates else b""
        if states:
            frames += frame(Kind.AWARENESS, encode_states(states.values()))
        if frames:
            self._next_at = self._loop.time() + self.pause_s
            for client in tuple(self.clients):
                client.write(frames)
        if self._paused_writers:
            self._schedule()
