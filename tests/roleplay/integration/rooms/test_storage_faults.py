"""Rooms on a store that fails, or that delivers updates out of order."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from agent.documents.yjs.update import merge, parse
from agent.roleplay.rooms.api import API
from agent.roleplay.rooms.config import RoomsConfig
from agent.roleplay.rooms.hub import RoomHub
from agent.roleplay.rooms.interfaces import CloseCode, RoomError
from agent.roleplay.rooms.room import UNCONFIRMED_S
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.server import ApiServer
from agent.runtime.log import Logger
from pilotfish import AsyncSidecar, OutcomeUnknown
from tests.harness.wait import until


class FaultyStore:
    def __init__(self):
        self.updates = []
        self.failing = False

    def subscribe(self, name, subscriber):
        return lambda: None

    def publish_presence(self, name, payload):
        pass

    def relay(self, name, update):
        return False

    def stored_bytes(self, name):
        return 0

    async def load(self, name):
        self.check()
        return list(self.updates)

    async def append(self, name, update):
        self.check()
        self.updates.append(update)

    def check(self):
        if self.failing:
            raise RoomError(CloseCode.UNAVAILABLE, "the disk is full")


@asynccontextmanager
async def serve(store):
    server = ApiServer(ApiConfig(listen="127.0.0.1:0"))
    hub = RoomHub(RoomsConfig(), store, server.wheel, Logger("error"))
    server.mount(API, hub)
    await server.start()
    try:
        async with AsyncSidecar(server.address, timeout_s=60) as sidecar:
            yield hub, sidecar.rooms
    finally:
        await server.stop()
        await hub.stop()


def test_edits_flow_but_are_not_confirmed_while_storage_fails():
    async def run(store):
        async with serve(store) as (_, rooms), rooms.join("a") as writer, rooms.join("a") as reader:
            store.failing = True
            writer.append_text("text", "kept")
            await until(lambda: reader.text("text") == "kept")
            with pytest.raises(OutcomeUnknown):
                await writer.flush(timeout_s=0.1)
            store.failing = False
        async with serve(store) as (hub, rooms):
            store.failing = True
            joining = asyncio.create_task(rooms.join("a").__aenter__())
            await until(lambda: hub.stats.closes[CloseCode.UNAVAILABLE])
            store.failing = False
            assert (await joining).text("text") == "kept"

    asyncio.run(run(FaultyStore()))


def test_a_large_room_waits_while_other_rooms_exhaust_memory(monkeypatch):
    monkeypatch.setattr("agent.roleplay.rooms.hub.LARGE_ROOM_BYTES", 10)
    monkeypatch.setattr("agent.roleplay.rooms.hub.LOADED_BYTES_ASSURED", 10)

    async def run(store):
        async with serve(store) as (hub, rooms), rooms.join("a") as first:
            first.append_text("text", "x" * 100)
            await first.flush()
            hub.tick(0, memory_is_short=True)
            joining = asyncio.create_task(rooms.join("b").__aenter__())
            await until(lambda: hub.stats.closes[CloseCode.UNAVAILABLE])
            hub.tick(0, memory_is_short=False)
            assert (await joining).text("text") == "x" * 100

    asyncio.run(run(FaultyStore()))


def test_stored_updates_wait_for_their_dependencies():
    async def run(store):
        async with serve(store) as (_, rooms), rooms.join("a") as room:
            for word in ("one ", "two ", "three"):
                room.append_text("text", word)
                await room.flush()
        first, second, third = store.updates
        store.updates = [third, b"damaged", first]
        async with serve(store) as (hub, rooms), rooms.join("a") as room:
            assert room.text("text") == "one "
            hub.rooms["a"].on_stored(second)
            await until(lambda: room.text("text") == "one two three")

    asyncio.run(run(FaultyStore()))


@pytest.mark.parametrize("stored_as", ["identical", "merged", "never"])
def test_a_relayed_edit_is_saved_only_if_its_agent_fails_to(stored_as):
    async def run(source, store):
        async with serve(source) as (_, rooms), rooms.join("a") as room:
            for word in ("one ", "two"):
                room.append_text("text", word)
                await room.flush()
        stored = {"identical": source.updates, "merged": [merge(map(parse, source.updates)).encode()], "never": []}[stored_as]
        async with serve(store) as (hub, rooms), rooms.join("a") as room:
            for update in source.updates:
                hub.rooms["a"].on_relayed(update)
            for update in stored:
                hub.rooms["a"].on_stored(update)
            await until(lambda: room.text("text") == "one two")
            hub.tick(hub.loop.time() + UNCONFIRMED_S + 1, memory_is_short=False)
            await until(lambda: not hub.rooms["a"].is_busy)
            assert len(store.updates) == (0 if stored else 1)
        store.updates += stored
        async with serve(store) as (_, rooms), rooms.join("a") as room:
            assert room.text("text") == "one two"

    asyncio.run(run(FaultyStore(), FaultyStore()))


def test_a_flush_also_saves_the_relayed_edits_that_it_builds_on():
    async def run(source, store):
        async with serve(source) as (_, rooms), rooms.join("a") as room:
            room.append_text("text", "one ")
            await room.flush()
        async with serve(store) as (hub, rooms), rooms.join("a") as room:
            hub.rooms["a"].on_relayed(source.updates[0])
            await until(lambda: room.text("text") == "one ")
            room.append_text("text", "two")
            await room.flush()
            after_crash = FaultyStore()
            after_crash.updates = list(store.updates)
        async with serve(after_crash) as (_, rooms), rooms.join("a") as room:
            assert room.text("text") == "one two"

    asyncio.run(run(FaultyStore(), FaultyStore()))


def test_first_edit_after_a_pause_does_not_wait_for_the_other_rooms(monkeypatch):
    monkeypatch.setattr("agent.roleplay.rooms.clock.RoomClock.at_next_save", lambda clock, callback: None)
    monkeypatch.setattr(FaultyStore, "relay", lambda store, name, update: True)

    async def run(store):
        async with serve(store) as (_, rooms), rooms.join("a") as room:
            room.append_text("text", "first")
            await until(lambda: store.updates)

    asyncio.run(run(FaultyStore()))
