"""Serves personas, conversations and live replies through the document store's routes."""

import asyncio
from typing import TYPE_CHECKING, Final

from agent.features.api.spec import API
from agent.features.chat.metrics import ADMISSION
from agent.features.chat.spec import PIPELINE
from agent.features.documents.spec import BROADCASTS, DOCUMENT_FORWARDER, DOCUMENT_REQUESTS, DOCUMENT_ROUTES, DOCUMENT_SCANNER
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.listener_context import EGRESS
from agent.proxy.plugins.prompt_screen import PromptScreen
from agent.roleplay.chat import endpoints
from agent.roleplay.chat.characters import api as characters
from agent.roleplay.chat.characters.catalog import Catalog, Character, load_character
from agent.roleplay.chat.completions_config import CompletionsConfig
from agent.roleplay.chat.model_server import ModelServer
from agent.roleplay.chat.pipeline import backend_steps
from agent.roleplay.chat.pipeline.moderation import Moderation
from agent.roleplay.chat.pipeline.new_messages import NewMessages
from agent.roleplay.chat.pipeline.routes import PromptRoutes
from agent.roleplay.chat.pipeline.steps import Pipeline
from agent.roleplay.chat.replies import token_batches
from agent.roleplay.chat.replies.token_feeds import TokenFeeds
from agent.roleplay.chat.usage import api as usage
from agent.roleplay.chat.usage.ledger import Ledger
from agent.runtime.api.typed import TypedRoutes
from pilotfish.cards import CardError

if TYPE_CHECKING:
    from agent.roleplay.chat.embeddings.embedder import Embedder
    from agent.roleplay.chat.owner import ChatOwner

CHARGES_WAIT_S: Final = 5.0


def _load_characters(config: CompletionsConfig) -> dict[str, Character]:
    characters = {}
    for name in config.personas:
        try:
            characters[name] = load_character(config, name)
        except (OSError, CardError) as error:
            raise OSError(f"completions.personas.{name}.card: {error}") from None
    return characters


class ChatFeature(Feature):
    _owner: ChatOwner | None = None
    """None on a client, which forwards its requests and never imports their handlers."""
    _ledger: Ledger | None = None

    async def start(self) -> None:
        """It follows the store in the registry and adds its routes without waiting, so every forwarded request finds them."""
        agent = self.agent
        forwarder = agent.require(DOCUMENT_FORWARDER)
        routes = agent.require(DOCUMENT_ROUTES)
        config = agent.settings.completions or CompletionsConfig()
        catalog = Catalog(config, _load_characters(config), routes.call, agent.require(API).config.timeout)
        agent.memory.tables["characters"] = [catalog]
        ledger = self._ledger = Ledger(routes.call, agent.log)
        moderation = self._moderation(config.upstream)
        if requests := agent.get(DOCUMENT_REQUESTS):
            from agent.roleplay.chat.owner import ChatOwner

            scanner = agent.require(DOCUMENT_SCANNER)
            broadcasts = agent.require(BROADCASTS)
            self._owner = ChatOwner(
                agent.settings.chat, requests, scanner, broadcasts, routes.call, ledger, self._embedder(), config, moderation
            )
        routes.serve(endpoints.API, self._owner.handlers if self._owner else {})
        routes.watches.feeds["replies.follow"] = TokenFeeds(forwarder).park
        TypedRoutes(agent.require(API), token_batches.API, forwarder, agent.log)
        TypedRoutes(agent.require(API), characters.API, routes.call, agent.log)
        TypedRoutes(agent.require(API), usage.API, ledger, agent.log)
        TypedRoutes(agent.require(API), backend_steps.API, backend_steps.Steps(moderation, routes.call), agent.log)
        messages = NewMessages(moderation, routes.call)
        routes.fronts |= {"conversations.add_message": messages.add, "conversations.import_messages": messages.add_batch}
        routes.fronts |= {
            "conversations.edit_message": messages.edit,
            "personas.remember": messages.remember,
            "replies.write": messages.stream,
        }
        prompts = PromptRoutes(agent.provide(PIPELINE, Pipeline(catalog, ledger, moderation)), agent.settings.chat.time_zone)
        routes.fronts |= {"turns.begin": prompts.turn, "context.gather": prompts.context}

    def _model_server(self, upstream: str, path: str) -> ModelServer:
        def accept() -> ClientConnection:
            return ClientConnection(next(context for context in self.agent.listener_contexts if context.kind == EGRESS))

        return ModelServer(accept, upstream, path)

    def _moderation(self, upstream: str) -> Moderation:
        """Without an upstream, the application calls its model itself, and plugins see a call to no service."""
        server = self._model_server(upstream or "http://model.invalid/v1", "chat/completions")
        return Moderation(PromptScreen(self.agent.path), server.head_for)

    def _embedder(self) -> Embedder | None:
        config = self.agent.settings.chat.embeddings
        if config is None:
            return None
        from agent.roleplay.chat.embeddings.embedder import Embedder

        return Embedder(config, self._model_server(config.upstream, "embeddings"), self.agent.log)

    def tick(self, now: float) -> None:
        if self._owner is not None:
            self._owner.searches.follow_pressure(self.agent.memory.high)

    def collect(self, families: Families) -> None:
        if self._owner is not None:
            ADMISSION.collect(families, self._owner.admission)

    async def drain(self, deadline: float) -> None:
        if self._ledger is not None and self._ledger.tasks:
            await asyncio.wait(self._ledger.tasks, timeout=min(max(deadline - asyncio.get_running_loop().time(), 0.0), CHARGES_WAIT_S))

    async def abort(self) -> None:
        await self.stop()

    async def stop(self) -> None:
        if self._ledger is not None:
            self._ledger.tasks.cancel()
        if self._owner is not None:
            await self._owner.stop()
