"""One loaded room: its document, presence and clients."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

from agent.core.yjs.awareness import Awareness, State, decode_states, encode_states
from agent.core.yjs.encoding import MalformedError
from agent.core.yjs.replica import Applied, Replica
from agent.core.yjs.update import Update
from agent.rooms.broadcast import Broadcaster
from agent.rooms.interfaces import Client, CloseCode, RoomError, RoomStore
from agent.rooms.saver import Saver
from agent.rooms.stats import RoomStats
from agent.runtime.log import Logger

INLINE_BYTES_MAX: Final = 16_384
"""Larger updates are parsed in a thread, so that proxied requests keep flowing."""
_PRESENCE_QUERY: Final = b""


class Room:
    def __init__(self, name: str, store: RoomStore, size_max: int, stats: RoomStats, log: Logger) -> None:
        self.name = name
        self.replica = Replica()
        self.awareness = Awareness()
        self.saver = Saver(partial(store.append, name), self._on_storage_error)
        self.broadcaster = Broadcaster()
        self.clients: set[Client] = set()
        self.loaded = False
        self.closed = False
        self._loop = asyncio.get_running_loop()
        self.last_left_at = self._loop.time()
        self._store = store
        self._size_max = size_max
        self._stats = stats
        self._log = log
        self._inbox: deque[bytes] = deque()
        self._incomplete: list[Update] = []
        """Stored updates that wait for edits from another agent."""
        self._unsubscribe: Callable[[], None] = lambda: None
        self._task = self._loop.create_task(self._load())

    # -- local clients

    def join(self, client: Client) -> None:
        self.clients.add(client)
        if self.loaded:
            client.on_loaded()

    def leave(self, client: Client) -> None:
        self.clients.discard(client)
        self.broadcaster.clients.discard(client)
        self.last_left_at = self._loop.time()
        self._share_presence(self.awareness.disconnect(client, self.last_left_at))

    def edit(self, update: Update) -> bool:
        """Apply, broadcast and save a client's update. Returns whether all of it applied. Raises RoomError or MalformedError."""
        if self.saver.unsaved_bytes > self._size_max:
            raise RoomError(CloseCode.UNAVAILABLE, "storage is not accepting edits")
        self._check_size(update)
        change, complete = self._apply(update)
        if change:
            self._stats.updates += 1
            self.saver.add(change)
        return complete

    def _apply(self, update: Update) -> Applied:
        splits = self.replica.splits
        applied = self.replica.apply(update)
        if self.replica.splits != splits:
            for client in tuple(self.broadcaster.clients):
                client.on_surrogate_split()
        if applied.change and self.loaded:
            self.broadcaster.send_update(applied.change)
        return applied

    def _check_size(self, update: Update) -> None:
        """A full room still accepts deletions."""
        replica = self.replica
        if replica.size + len(update.data) > self._size_max and update.inserts_after(replica.clocks):
            if len(replica.compact()) + len(update.data) > self._size_max:
                raise RoomError(CloseCode.TOO_LARGE, f"the room would exceed rooms.size_max ({self._size_max} bytes)")

    def set_presence(self, client: Client, states: list[State]) -> None:
        self._share_presence(self.awareness.apply(states, client, self._loop.time()))

    def _share_presence(self, states: list[State]) -> None:
        if states:
            self.broadcaster.send_presence(states)
            self._store.publish_presence(self.name, encode_states(states))

    def sweep(self, now: float) -> None:
        """Expire presence, and apply stored updates whose dependencies a client has supplied."""
        self._retry_incomplete()
        self.broadcaster.send_presence(self.awareness.expire(now))

    # -- storage and other agents

    async def _load(self) -> None:
        try:
            self._unsubscribe = self._store.subscribe(self.name, self)
            self._inbox.extendleft(reversed(await self._store.load(self.name)))
        except RoomError as error:
            self._on_storage_error(error)
            self.close(error.code, error.reason)
            return
        await self._apply_inbox()
        self.loaded = True
        self._store.publish_presence(self.name, _PRESENCE_QUERY)
        for client in tuple(self.clients):
            client.on_loaded()

    def on_stored(self, update: bytes) -> None:
        self._inbox.append(update)
        if self._task.done():
            self._task = self._loop.create_task(self._apply_inbox())

    async def _apply_inbox(self) -> None:
        while self._inbox:
            data = self._inbox.popleft()
            try:
                self._apply_stored(Update(data) if len(data) <= INLINE_BYTES_MAX else await asyncio.to_thread(Update, data))
            except MalformedError as error:
                self._skip_invalid(error)
            await asyncio.sleep(0)
        self._retry_incomplete()

    def _apply_stored(self, update: Update) -> bool:
        change, complete = self._apply(update)
        if not complete:
            self._incomplete.append(update)
        return bool(change)

    def _retry_incomplete(self) -> None:
        progress = True
        while progress and self._incomplete:
            waiting, self._incomplete, progress = self._incomplete, [], False
            for update in waiting:
                try:
                    progress |= self._apply_stored(update)
                except MalformedError as error:
                    self._skip_invalid(error)

    def _skip_invalid(self, error: MalformedError) -> None:
        self._stats.storage_errors += 1
        self._log.warning("room_update_invalid", room=self.name, error=str(error))

    def on_presence(self, payload: bytes) -> None:
        if payload != _PRESENCE_QUERY:
            with suppress(MalformedError):
                self.broadcaster.send_presence(self.awareness.apply(decode_states(payload), None, self._loop.time()))
        elif states := self.awareness.present(local_only=True):
            self._store.publish_presence(self.name, encode_states(states))

    def on_deleted(self) -> None:
        self.close(CloseCode.DELETED, "the room was deleted")

    def _on_storage_error(self, error: RoomError) -> None:
        self._stats.storage_errors += 1
        self._log.warning("room_storage_failed", room=self.name, error=error.reason)
        if error.code != CloseCode.UNAVAILABLE:  # retrying cannot help
            self.close(error.code, error.reason)

    def close(self, code: CloseCode, reason: str) -> None:
        """Disconnect the clients and discard unsaved edits."""
        if self.closed:
            return
        self.closed = True
        for client in tuple(self.clients):
            client.close(code, reason)
        self._unsubscribe()
        self._task.cancel()
        self._incomplete.clear()
        del self.replica  # frees its memory now, instead of at a full garbage collection
        if self.saver.task is not None:
            self.saver.task.cancel()
