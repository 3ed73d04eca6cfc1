"""Serves rooms on the application API and, if configured, on the browser listener."""

from agent.features.api.spec import API
from agent.features.documents.spec import YJS_DOCUMENTS
from agent.features.rooms.store import DocumentRoomStore
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.rooms.api import register
from agent.rooms.browser import BrowserListener
from agent.rooms.config import RoomsConfig
from agent.rooms.hub import RoomHub
from agent.runtime.api.server import ListenError


class RoomsFeature(Feature):
    browser: BrowserListener | None = None

    async def start(self) -> None:
        agent = self.agent
        config = agent.settings.rooms or RoomsConfig()
        api = agent.require(API)
        self.hub = RoomHub(config, DocumentRoomStore(agent.require(YJS_DOCUMENTS)), api.wheel, agent.log)
        register(api, self.hub)
        if config.browser is not None:
            self.browser = BrowserListener(config.browser, self.hub)
            try:
                await self.browser.start()
            except ListenError as error:
                raise OSError(f"rooms.browser.listen: cannot listen on {config.browser.listen}: {error.__cause__}") from None
            agent.addresses["rooms"] = [self.browser.address]

    def tick(self, now: float) -> None:
        self.hub.tick(now, self.agent.memory.high)

    def collect(self, families: Families) -> None:
        rooms, stats = self.hub.rooms.values(), self.hub.stats
        families.add("pilotfish_rooms_loaded", (), len(rooms))
        families.add("pilotfish_room_connections", (), sum(len(room.clients) for room in rooms))
        families.add("pilotfish_room_unsaved_bytes", (), sum(room.saver.unsaved_bytes for room in rooms))
        families.add("pilotfish_room_updates", (), stats.updates)
        families.add("pilotfish_room_storage_errors", (), stats.storage_errors)
        for code, count in sorted(stats.closes.items()):
            families.add("pilotfish_room_closes", (str(code),), count)

    async def stop(self) -> None:
        if self.browser is not None:
            await self.browser.stop()
        await self.hub.stop()
