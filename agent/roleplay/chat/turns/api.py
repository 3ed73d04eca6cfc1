"""Serves `POST /v1/personas/NAME/turns` and `context` at the owner of the conversation's partition."""

import asyncio
import time
from collections.abc import Awaitable
from typing import Final, NamedTuple

from msgspec.json import Decoder
from msgspec.structs import asdict, replace

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.partial import Selection
from agent.documents.interface.routes import CONSISTENCY, Response
from agent.documents.interface.service import NotOwnerError
from agent.documents.interface.subjects import Start
from agent.roleplay.chat import time_zones
from agent.roleplay.chat.admission import Admission, Shed
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations import importing
from agent.roleplay.chat.conversations.conversation_model import LEASE_FIELD, render
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.handlers.conversations import ConversationApi, conversation_key
from agent.roleplay.chat.handlers.summaries import SummaryApi
from agent.roleplay.chat.handlers.writes import ConversationWrite
from agent.roleplay.chat.personas.context_model import Context, ContextQuery, Search, Summary
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import MessageImport, NewMessage
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.personas.stories import ReachOf, default_reach
from agent.roleplay.chat.replies.live import Replies, ReplyKey
from agent.roleplay.chat.search.context_api import ContextApi
from agent.roleplay.chat.turns.begin import begin, turn_away
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller, read_message
from agent.roleplay.chat.turns.model import HISTORY_BYTES_MAX, HistoryWanted, TurnRequest, TurnStart, turn_for_context
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.user_request import TOKEN_PARAMETER

QUEUE_SHARE: Final = 0.6
"""Of the request's timeout: how long a turn may wait to begin."""
PROMPT_RECALL_SHARE: Final = 0.75
QUESTION_RECALL_SHARE: Final = 0.9
"""Of the same: when a stored turn goes without recall. The completions endpoint gives up at 0.8."""
_REQUEST: Final = Decoder(TurnRequest)
_CONSISTENCY_NAMES: Final = frozenset(parameter.name for parameter in CONSISTENCY)


async def _unless_interrupted[T](work: Awaitable[T]) -> T | None:
    """Return None if the work must be repeated through its route, which waits for an owner with storage."""
    try:
        return await work
    except NotOwnerError:
        return None
    except ApiError as error:
        if error.code != "storage_unavailable":
            raise
        return None


class _Parts(NamedTuple):
    routes: RouteCaller
    requests: ChatRequests
    conversations: ConversationApi
    replies: Replies
    context: ContextApi
    summaries: SummaryApi


def _history_wanted(call: Call) -> HistoryWanted:
    return HistoryWanted(call.plan.number("history", 0, HISTORY_BYTES_MAX), call.plan.flag("summary"))


class OwnerCalls(PersonaCalls):
    """Runs a turn's operations in the session of its request, and at its consistency level."""

    def __init__(self, parts: _Parts, call: Call) -> None:
        plan = call.plan
        super().__init__(
            parts.routes, persona_name(call), plan.parameters.get(TOKEN_PARAMETER, b""), plan.timeout_s, plan.sender.idempotency
        )
        self.shared_parameters |= {name: value for name, value in plan.parameters.items() if name in _CONSISTENCY_NAMES}
        self.shared_parameters |= Start.of(plan).parameters()
        self.time_zone = time_zones.checked("time_zone", plan.text("time_zone"))
        self.is_urgent = True
        """False while other turns wait, which gain more from a shared commit."""
        self.written: Response = {}
        """What the response reports about the turn's write."""
        self._requests = parts.requests
        self._conversations = parts.conversations
        self._replies = parts.replies
        self._context = parts.context
        self._summaries = parts.summaries
        self._call = call
        self._has_snapshot = False
        self._recalling: asyncio.Task[None] | None = None

    async def search(self, query: ContextQuery) -> Search:
        opened = None
        if query.bytes or query.fingerprints:
            opened = await _unless_interrupted(self._context.open(self._call, query))
        if opened is None:
            return await super().search(query)
        self._has_snapshot = True

        async def recall(final: ContextQuery) -> Context:
            return await _unless_interrupted(opened.recall(final)) or await self.context(final)

        return Search(opened.chats, recall)

    async def before_writing(self, recalling: asyncio.Task[None]) -> None:
        """An append cannot affect a search of the snapshot, so only the other writes wait."""
        self._recalling = recalling
        if not self._has_snapshot:
            await recalling

    async def _wait_for_recall(self) -> None:
        if self._recalling is not None and not self._recalling.done():
            await asyncio.wait([self._recalling])

    async def call(self, handler: str, body: object = None, *, name: str = "", **parameters: str) -> bytes:
        if handler.startswith("conversations."):
            await self._wait_for_recall()
        return await super().call(handler, body, name=name, **parameters)

    async def history(self, conversation: str, limit: int, before: str = "") -> list[StoredMessage]:
        latest = None if before else await _unless_interrupted(self._conversations.latest_in_memory(self._call, conversation, limit))
        if latest is None:
            return await super().history(conversation, limit, before)
        values = [entry.value if entry.value.find(LEASE_FIELD) < 0 else render([entry]) for entry in latest]
        return list(map(read_message, values))

    async def summary(self, conversation: str) -> Summary | None:
        return await _unless_interrupted(self._summaries.latest(conversation_key(self._requests, self._call, conversation)))

    async def add_reply(self, reply: NewMessage) -> None:
        written = await self.query(Response, "conversations.add_message", reply)
        self.written.update((name, value) for name, value in written.items() if name in TurnStart.__struct_fields__)

    async def add_turn(self, batch: MessageImport, reply: NewMessage) -> None:
        """In one change."""
        reply_id = reply.id
        assert reply_id is not None
        keep = self._requests.config.messages_max
        if reply.alternative_to or any(message.alternative_to for message in batch.messages):
            await self._wait_for_recall()

        def edit(editor: Editor) -> None:
            importing.append_batch(editor, self.persona, batch, keep=0)
            editor.stamp += 1  # messages sort by their stamps
            self.written["dropped"] = conversation.add(editor, self.persona, reply_id, reply, keep, time.time())

        key = conversation_key(self._requests, self._call, reply.conversation)
        names = [name for message in batch.messages for name in (message.id, message.alternative_to)]
        names += [reply_id, reply.reply_to, reply.alternative_to]
        oldest = len(batch.messages) + 1 if keep else 0
        selection = Selection().add(conversation.MESSAGES, keys=names, newest=1, oldest=oldest)
        write = ConversationWrite(key, edit, batch.user or "", selection)
        write.is_urgent = self.is_urgent
        envelope = await self._conversations.commit_unless_late(self._call, write, users=(), writers=[reply.user or ""])
        self.written.update(envelope)
        await self._replies.expect_tokens(ReplyKey(key, reply.alternative_to or reply_id, reply_id))


class TurnApi:
    def __init__(
        self,
        requests: ChatRequests,
        conversations: ConversationApi,
        replies: Replies,
        context: ContextApi,
        summaries: SummaryApi,
        admission: Admission,
        routes: RouteCaller,
        reach_of: ReachOf = default_reach,
    ) -> None:
        self._reach_of = reach_of
        self._parts = _Parts(routes, requests, conversations, replies, context, summaries)
        self._admission = admission

    async def _with_reach(self, persona: str, request: TurnRequest) -> TurnRequest:
        if request.remember is not None or not request.bytes:
            return request
        return replace(request, remember=await self._reach_of(request.speaker or persona, request.user))

    async def gather(self, call: Call) -> Response:
        """With `history`, the context is that of a turn which stores nothing."""
        history = _history_wanted(call)
        if not history.size:
            return await self._parts.context.gather(call)
        calls = OwnerCalls(self._parts, call)
        request = await self._with_reach(calls.persona, turn_for_context(call))
        return asdict((await begin(calls, request, history)).context)

    async def begin(self, call: Call) -> Response:
        calls = OwnerCalls(self._parts, call)
        request = call.read_body(_REQUEST)
        if request.plan:  # the caller's agent removes it once it has checked it
            raise ApiError(400, "bad_request", "plan: the agent that has received this request cannot check it; upgrade that agent", NO)
        recall_share = PROMPT_RECALL_SHARE if request.messages else QUESTION_RECALL_SHARE
        recall_until = asyncio.get_running_loop().time() + call.plan.timeout_s * recall_share
        request = await self._with_reach(calls.persona, request)
        async with self._admission.turn(request.user, call.plan.timeout_s * QUEUE_SHARE) as shed:
            if shed is Shed.STORAGE:
                return asdict(await turn_away(calls, request))
            if shed is Shed.RECALL:
                request = replace(request, bytes=0)
            calls.is_urgent = not self._admission.waiting
            start = await begin(calls, request, _history_wanted(call), recall_until)
        start = replace(start, shed=start.shed or shed)
        return asdict(start) if start.reply is None else asdict(start) | calls.written
