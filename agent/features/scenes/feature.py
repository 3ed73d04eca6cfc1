"""Serves scenes for each consensus group, and their documents on an agent with a store."""

from agent.features.api.spec import API
from agent.features.consensus.spec import GLOBAL_STATE, STATE
from agent.features.documents.spec import DOCUMENT_FORWARDER, DOCUMENT_REQUESTS
from agent.framework.feature import Feature
from agent.runtime.api.typed import TypedRoutes
from agent.scenes.api import ROUTES, SceneApi, openapi
from agent.scenes.ordering import Ordering
from agent.scenes.service import Scenes
from agent.state.client import StateClient


class ScenesFeature(Feature):
    async def start(self) -> None:
        agent, server = self.agent, self.agent.require(API)
        self._routes: list[TypedRoutes] = []
        if requests := agent.get(DOCUMENT_REQUESTS):
            from agent.scenes.storage import SceneStorage

            SceneStorage(requests)
        for scope, key in (("local", STATE), ("global", GLOBAL_STATE)):
            if state := agent.get(key):
                scenes = self._scenes(Ordering(StateClient(state)), scope)
                self._routes.append(TypedRoutes(server.router, ROUTES, SceneApi(scenes), agent.log, scope))
        if self._routes:
            server.documents.append(openapi)

    def _scenes(self, ordering: Ordering, scope: str) -> Scenes:
        settings, forwarder = self.agent.settings, self.agent.get(DOCUMENT_FORWARDER)
        if forwarder is None:
            return Scenes(ordering, None)
        from agent.scenes.documents import DocumentScenes

        assert settings.consensus is not None
        region = "" if scope == "global" else settings.agent.region or "local"
        return Scenes(ordering, DocumentScenes(ordering, forwarder, settings.consensus.group, region).open)

    async def stop(self) -> None:
        for routes in self._routes:
            routes.stop()
