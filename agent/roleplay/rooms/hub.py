"""An agent's loaded rooms."""

import asyncio
from typing import Final

from agent.roleplay.rooms.clock import RoomClock
from agent.roleplay.rooms.config import RoomsConfig
from agent.roleplay.rooms.interfaces import Client, CloseCode, RoomStore
from agent.roleplay.rooms.room import Room, RoomStats
from agent.roleplay.rooms.tokens import Grant
from agent.runtime.log import Logger
from agent.runtime.timer_wheel import TimerWheel

FINAL_SAVE_S: Final = 5.0
SWEEP_S: Final = 5.0
SHORT_IDLE_S: Final = 1.0
LARGE_ROOM_BYTES: Final = 1024 * 1024
LOADED_BYTES_ASSURED: Final = 32 * 1024 * 1024
"""Up to this, rooms load even while memory is short, since they are then not the cause."""


class RoomHub:
    """Loads a room for its first client, and keeps it while it is in use."""

    def __init__(self, config: RoomsConfig, store: RoomStore, wheel: TimerWheel, log: Logger) -> None:
        self.config = config
        self.loop = asyncio.get_running_loop()
        self.wheel = wheel
        self.stats = RoomStats()
        self.rooms: dict[str, Room] = {}
        self.receiving: dict[object, int] = {}
        """The size of each connection's large message, until it has been applied."""
        self.grants: dict[str, dict[Client, Grant]] = {}
        """By user, the connections whose token names one."""
        self._store = store
        self._log = log
        self._sweep_at = 0.0
        self._clock = RoomClock()
        self._collecting = asyncio.Lock()
        self._memory_is_short = False

    def open(self, name: str) -> Room:
        """Return the room, which may still be loading."""
        room = self.rooms.get(name)
        if room is None or room.closed:
            room = self.rooms[name] = Room(
                name, self._store, self.config.size_max, self.stats, self._log, self._has_memory_for, self._clock
            )
        return room

    def add_grant(self, client: Client, grant: Grant) -> None:
        if grant.user:
            self.grants.setdefault(grant.user, {})[client] = grant

    def remove_grant(self, client: Client, grant: Grant) -> None:
        if grant.user:
            del self.grants[grant.user][client]
            if not self.grants[grant.user]:
                del self.grants[grant.user]

    def _has_memory_for(self, size: int) -> bool:
        if not self._memory_is_short or size <= LARGE_ROOM_BYTES:
            return True
        return sum(room.replica.size for room in self.rooms.values() if not room.closed) <= LOADED_BYTES_ASSURED

    def tick(self, now: float, memory_is_short: bool) -> None:
        """Expire presence, and unload idle rooms whose edits are saved."""
        self._memory_is_short = memory_is_short
        if now < self._sweep_at:
            return
        idle_s = min(self.config.idle, SHORT_IDLE_S) if memory_is_short else self.config.idle
        self._sweep_at = now + min(SWEEP_S, idle_s)
        for room in tuple(self.rooms.values()):
            room.sweep(now, self._collecting)
            if not room.clients and not room.is_busy and now - room.last_left_at >= idle_s:
                room.close(CloseCode.GOING_AWAY, "the room is idle")
            if room.closed:
                del self.rooms[room.name]

    async def stop(self) -> None:
        """Save the remaining edits. Call it after the listeners have stopped."""
        for room in self.rooms.values():
            room.save_relayed()
        if saving := [room.saver.task for room in self.rooms.values() if room.saver.task is not None]:
            await asyncio.wait(saving, timeout=FINAL_SAVE_S)
        for room in self.rooms.values():
            room.close(CloseCode.GOING_AWAY, "the agent is stopping")
