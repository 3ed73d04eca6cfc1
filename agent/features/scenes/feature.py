"""Serves scenes for each consensus group, and their documents on an agent with a store."""

import asyncio
from functools import partial

from agent.consensus.state.client import StateClient
from agent.features.api.spec import API
from agent.features.consensus.spec import CONSENSUS, GLOBAL_STATE, HIERARCHY, STATE
from agent.features.documents.spec import CHANGE_STREAMS, DOCUMENT_FORWARDER, DOCUMENT_REQUESTS, DOCUMENTS, EXTERNAL_STORES
from agent.framework.feature import Feature
from agent.roleplay.scenes import api as scene_api
from agent.roleplay.scenes.ordering import Ordering
from agent.roleplay.scenes.service import Scenes
from agent.runtime.api.typed import TypedRoutes


class ScenesFeature(Feature):
    async def start(self) -> None:
        agent, server = self.agent, self.agent.require(API)
        self._tasks: list[asyncio.Task[None]] = []
        if requests := agent.get(DOCUMENT_REQUESTS):
            from agent.roleplay.scenes.storage import SceneStorage

            SceneStorage(requests)
        states = {"local": agent.get(STATE), "global": agent.get(GLOBAL_STATE)}
        groups = {scope: Ordering(StateClient(state)) for scope, state in states.items() if state is not None}
        self._routes: list[TypedRoutes] = []
        check_token = None
        if (forwarder := agent.get(DOCUMENT_FORWARDER)) is not None:
            from agent.documents.subjects.revocation import refuse_revoked

            check_token = partial(refuse_revoked, forwarder)
        for scope, ordering in groups.items():
            scenes = self._scenes(ordering, scope)
            self._routes.append(TypedRoutes(server, scene_api.API, scene_api.SceneApi(scenes, check_token), agent.log, scope))
        if groups:
            self._extend_subjects(groups)

    def _region(self, scope: str) -> str:
        return "" if scope == "global" else self.agent.settings.agent.region or "local"

    def _scenes(self, ordering: Ordering, scope: str) -> Scenes:
        settings, forwarder = self.agent.settings, self.agent.get(DOCUMENT_FORWARDER)
        if forwarder is None:
            return Scenes(ordering, None)
        from agent.roleplay.scenes.documents import DocumentScenes

        assert settings.consensus is not None
        streams = self.agent.require(CHANGE_STREAMS)
        documents = DocumentScenes(ordering, forwarder, streams, settings.consensus.group, self._region(scope))
        return Scenes(ordering, documents.open, starts_inline=settings.scenes.storage == "consensus")

    def _extend_subjects(self, groups: dict[str, Ordering]) -> None:
        external = self.agent.get(EXTERNAL_STORES)
        if external is None:
            return
        from agent.documents.subjects.external import ExternalStore
        from agent.roleplay.scenes.subjects import InlineSubjects, LocalInlineSubjects

        def identity(region: str) -> ExternalStore:
            return ExternalStore(f"{region or 'global'}/scenes in consensus", region)

        subjects = [InlineSubjects(ordering, identity(self._region(scope))) for scope, ordering in groups.items()]
        hierarchy = self.agent.get(HIERARCHY)

        def exists(group: InlineSubjects) -> bool:
            return bool(group.identity.region) or (hierarchy is not None and not hierarchy.is_alone)

        def is_keeper_of(group: InlineSubjects) -> bool:
            return self._is_keeper() and exists(group)

        external.local = LocalInlineSubjects(lambda: list(filter(exists, subjects)))
        starts_inline = self.agent.settings.scenes.storage == "consensus"
        for group in subjects:
            keeper = group.keep(external, partial(is_keeper_of, group), starts_inline=starts_inline)
            self._tasks.append(asyncio.create_task(keeper))

    def _is_keeper(self) -> bool:
        """The leader of consensus or of a document replica, so that few agents scan."""
        documents = self.agent.get(DOCUMENTS)
        return bool(self.agent.require(CONSENSUS).leads or (documents is not None and documents.state.leads))

    async def stop(self) -> None:
        for routes in self._routes:
            routes.stop()
        for task in self._tasks:
            task.cancel()
