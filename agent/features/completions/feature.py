"""Connects the chat completions endpoint to the application API, user tokens and the proxy."""

import asyncio
from functools import partial

from agent.features.api.spec import API
from agent.features.chat.spec import PIPELINE
from agent.features.documents.spec import DOCUMENT_ROUTES
from agent.framework.feature import Feature
from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.listener_context import EGRESS
from agent.proxy.telemetry import explain
from agent.roleplay.browser.tokens import verify
from agent.roleplay.chat.completions.api import CompletionsApi
from agent.roleplay.chat.completions.model_call import ModelProxy
from agent.roleplay.chat.completions.summarizer import Summarizer
from agent.roleplay.chat.completions.turn import Turn
from agent.roleplay.chat.memory_page import endpoints as memory_endpoints
from agent.roleplay.chat.memory_page.api import MemoryApi
from agent.roleplay.chat.model_server import ModelServer
from agent.roleplay.chat.prompts.window import BYTES_PER_TOKEN
from agent.runtime.api.typed import TypedRoutes
from agent.runtime.token_clock import TokenClock


class CompletionsFeature(Feature):
    async def start(self) -> None:
        agent = self.agent
        config = agent.settings.completions
        assert config is not None
        rooms = agent.settings.rooms
        secrets = rooms.browser.secrets if rooms and rooms.browser else ()
        proxy = self._connect(config.upstream)
        verifier = partial(verify, secrets=secrets)
        routes = agent.require(DOCUMENT_ROUTES)
        server = agent.require(API)
        pipeline = agent.require(PIPELINE)
        self._summarizer = Summarizer(proxy.server, routes.call, pipeline.ledger, server.config.timeout, agent.log)
        pipeline.start_summary = self._summarizer.start
        self._api = CompletionsApi(server, routes.call, pipeline, config, proxy, verifier, agent.log, agent.settings.chat.time_zone)
        TypedRoutes(server, memory_endpoints.API, MemoryApi(routes.call, pipeline, config.context_tokens * BYTES_PER_TOKEN), agent.log)

    def _connect(self, upstream: str) -> ModelProxy:
        egress = next(context for context in self.agent.listener_contexts if context.kind == EGRESS)
        clock = TokenClock()

        def accept() -> ClientConnection:
            connection = ClientConnection(egress)
            connection.token_clock = clock
            return connection

        server = ModelServer(accept, upstream, "chat/completions")
        return ModelProxy(server, self._annotate)

    def _annotate(self, request_id: str, turn: Turn) -> None:
        """The record names the quotes without their text, which operators need not see and an erasure could not remove."""
        record = explain.find(self.agent.path.recent, request_id, "")
        if record is not None:
            record.note("chat", turn.conversation, turn.outcome(), " ".join(quote.source for quote in turn.prompt.quotes))

    async def drain(self, deadline: float) -> None:
        if self._api.tasks:
            await asyncio.wait(self._api.tasks, timeout=max(deadline - asyncio.get_running_loop().time(), 0.0))

    async def abort(self) -> None:
        await self.stop()

    async def stop(self) -> None:
        self._api.tasks.cancel()
        self._summarizer.tasks.cancel()
