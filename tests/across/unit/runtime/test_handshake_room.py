"""Handshakes wait for room in the byte budget, and stalled ones give way."""

import asyncio
from functools import partial

from agent.runtime.byte_budget import ByteBudget
from agent.runtime.tls import handshake_room
from agent.runtime.tls.handshake_room import HANDSHAKE_BYTES, HandshakeRoom


def test_stalled_handshakes_give_way_and_addresses_take_turns(monkeypatch):
    budget = ByteBudget(HANDSHAKE_BYTES)
    monkeypatch.setattr(handshake_room, "shared_budget", lambda: budget)
    monkeypatch.setattr(handshake_room, "STALL_S", 0.01)

    async def scenario():
        rooms, started = {}, asyncio.Queue()
        for name in ("a1", "a2", "a3", "b1"):
            rooms[name] = HandshakeRoom(name[0], partial(started.put_nowait, name), lambda name=name: rooms[name].release())
        assert [name for name, room in rooms.items() if room.is_granted] == ["a1"]
        assert [await started.get() for _ in range(3)] == ["a2", "b1", "a3"]
        await asyncio.sleep(0.05)
        assert budget.used_bytes == HANDSHAKE_BYTES, "the last one is in nobody's way"
        rooms["a3"].release()
        assert budget.used_bytes == 0

    asyncio.run(scenario())
