"""Makes the agent's cluster one of several cells."""

from typing import TYPE_CHECKING

from agent.core.security import key_bytes
from agent.features.api.spec import API
from agent.features.cells import metrics
from agent.features.control.spec import CONTROL
from agent.features.documents.spec import BROADCASTS, DOCUMENT_FORWARDER, DOCUMENT_REQUESTS, DOCUMENT_ROUTES, DOCUMENT_SCANNER
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.keyring import KeyringFile
from agent.framework.metrics import Families
from agent.roleplay.cells import endpoints
from agent.roleplay.cells.routing.scenes import SceneRoutes

if TYPE_CHECKING:
    from agent.documents.api.requests import Requests
    from agent.roleplay.cells.owner import CellOwner


class CellsFeature(Feature):
    _owner: CellOwner | None = None
    """None on a client, which leaves the other cells to its owners."""
    _keyring: KeyringFile | None = None

    def reconfigure(self, settings: Settings) -> None:
        assert settings.cells is not None
        self._config = settings.cells
        if self._owner is not None:
            self._owner.configure(self._config)

    async def start(self) -> None:
        """Nothing is awaited between the store's start and `serve`, so no request reaches the store without its cell."""
        agent = self.agent
        scenes = SceneRoutes(agent.require(API), agent.require(DOCUMENT_FORWARDER), agent.log)
        if requests := agent.get(DOCUMENT_REQUESTS):
            self._owner = self._build_owner(requests, scenes)
        agent.require(DOCUMENT_ROUTES).serve(endpoints.API, {"cells": self._owner.api} if self._owner else {})
        if self._owner is None:
            return
        try:
            await self._owner.cell.links.listen()
        except OSError as error:
            await self.stop()
            raise OSError(f"cells.bind: {error}") from None
        if control := agent.get(CONTROL):
            control.report("cells", lambda: self.status()["cells"])

    def _build_owner(self, requests: Requests, scenes: SceneRoutes) -> CellOwner:
        from agent.documents.cells.links import Links
        from agent.roleplay.cells.cell import Cell
        from agent.roleplay.cells.owner import CellOwner
        from agent.roleplay.scenes.documents import group_label

        agent = self.agent
        if self._config.keyring_file:
            self._keyring = KeyringFile("cells.keyring_file", self._config.keyring_file)
            agent.tasks.append(agent.loop.create_task(self._keyring.watch(agent.log)))
        links = Links(self._config, self._keys, requests.forwarder, agent.log)
        consensus = agent.settings.consensus
        scene_group = group_label(requests.service.region, consensus.group) if consensus else ""
        cell = Cell(self._config, requests, agent.require(DOCUMENT_SCANNER), links, scene_group)
        return CellOwner(cell, agent.require(DOCUMENT_ROUTES), agent.require(BROADCASTS), scenes)

    def _keys(self) -> tuple[bytes, ...]:
        return self._keyring.keys if self._keyring else tuple(map(key_bytes, self._config.keys))

    def not_ready(self) -> str:
        return self._owner.not_ready() if self._owner else ""

    def status(self) -> dict[str, object]:
        return {"cells": self._owner.report if self._owner else None}

    def collect(self, families: Families) -> None:
        if self._owner is not None and self._owner.report is not None:
            metrics.CELLS.collect(families, self._owner.report["cells"])

    async def abort(self) -> None:
        await self.stop()

    async def stop(self) -> None:
        if self._owner is not None:
            await self._owner.stop()
