"""The real store and chat handlers of one agent, for a test that runs `in_virtual_time`."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from unittest.mock import Mock, patch

from msgspec.json import decode, encode

from agent.core.http.head import RequestHead
from agent.documents.api.subjects import SubjectApi
from agent.documents.config import DocumentsConfig
from agent.documents.consistency.levels import Consistency
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.scanner import Scanner
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.documents.upkeep.periodic import Upkeep
from agent.features.documents.extensions import EXTENSIONS
from agent.roleplay.chat.admission import Admission
from agent.roleplay.chat.config import ChatConfig
from agent.roleplay.chat.handlers.conversations import ConversationApi
from agent.roleplay.chat.handlers.personas import PersonaApi
from agent.roleplay.chat.handlers.replies import ReplyApi
from agent.roleplay.chat.handlers.summaries import SummaryApi
from agent.roleplay.chat.handlers.user_chats import UserChatApi
from agent.roleplay.chat.memories.recall import Recall
from agent.roleplay.chat.memories.writes import Memories
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.replies.live import Replies
from agent.roleplay.chat.search.context_api import ContextApi
from agent.roleplay.chat.search.searches import Searches
from agent.roleplay.chat.turns.api import TurnApi
from agent.runtime.api.call import BufferedCall
from agent.runtime.api.plan import CallPlan, Route, Sender
from tests.documents.sim.services import Delays, SimulatedDatabase, SimulatedWorker
from tests.harness.chat_clients.virtual_time import InlineExecutor


class Owner:
    def __init__(self, requests, scanner, embedder):
        self.service = requests.service
        self.scanner = scanner
        self.admission = Admission(cpu_s=lambda: 0.0)
        self.searches = searches = Searches(requests, scanner, embedder, self.admission)
        recall = Recall(requests, scanner, None, searches.meaning_of)
        replies = Replies(self.service, Mock(), searches.chats.newest)
        conversations = ConversationApi(requests, scanner, replies, searches)
        context = ContextApi(requests, searches, recall)
        self._handlers = {
            "personas": PersonaApi(requests, Memories(requests, scanner), recall, Mock()),
            "context": context,
            "conversations": conversations,
            "replies": ReplyApi(requests, replies),
            "turns": TurnApi(requests, conversations, replies, context, SummaryApi(requests, conversations), self.admission, self._route),
            "subjects": SubjectApi(requests, scanner, EXTENSIONS),
            "chats": UserChatApi(requests, scanner, searches),
        }

    async def _route(self, handler, name, parameters, body, timeout_s):
        sender = Sender(RequestHead(1, [], 0, b"POST", b"/"))
        call = BufferedCall(CallPlan(sender, "POST", Route("test", None), name.encode(), parameters, timeout_s))
        call.body = body
        api, method = handler.split(".")
        return encode(await getattr(self._handlers[api], method)(call))

    async def call(self, handler, body=None, name="mira", **parameters):
        encoded = {key: str(value).encode() for key, value in parameters.items()}
        return decode(await self._route(handler, name, encoded, encode(body or {}), 600.0))

    async def say(self, *texts, conversation="ann/inn", author="ann", **fields):
        """A message's ID is the start of its text, unless one is given."""
        for text in texts:
            message = {"conversation": conversation, "author": author, "content": text, "id": text[:40], **fields}
            await self.call("conversations.add_message", message)


@asynccontextmanager
async def simulated_owner(folder, embedder=None, **settings):
    database = SimulatedDatabase(folder / "data", "agent")
    with patch("agent.documents.service.StorageWorker", partial(SimulatedWorker, Delays(Random(1)))):
        service = DocumentService(DocumentsConfig(), [database], "agent", "eu", Mock(), None, EXTENSIONS)
    with patch("agent.documents.scanner.ThreadPoolExecutor", lambda *_: InlineExecutor()):
        scanner = Scanner(service, [database])
    status = Status(service)
    await Upkeep(service, status).start()
    forwarder = Forwarder(service, None, service.stats, Mock())
    requests = ChatRequests(service, status, Consistency(service, status, forwarder, None), forwarder, ChatConfig(**settings))
    try:
        async with asyncio.timeout(10_000):
            yield Owner(requests, scanner, embedder)
    finally:
        scanner.close()
