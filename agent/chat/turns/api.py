"""Serves `POST /v1/personas/NAME/turns` at the owner of the user's partition."""

import time
from typing import Final

from msgspec.json import Decoder
from msgspec.structs import asdict, replace

from agent.chat.conversations import conversation_model as conversation
from agent.chat.conversations import importing
from agent.chat.handlers.conversations import ConversationApi, conversation_key
from agent.chat.handlers.writes import ConversationWrite
from agent.chat.personas.layout import ChatRequests
from agent.chat.personas.model import MessageImport, NewMessage
from agent.chat.personas.request_names import persona_name
from agent.chat.personas.stories import ReachOf, default_reach
from agent.chat.replies.live import Replies, ReplyKey
from agent.chat.turns.begin import begin
from agent.chat.turns.calls import PersonaCalls, RouteCaller
from agent.chat.turns.model import TurnRequest
from agent.core.crdt.editor import Editor
from agent.core.crdt.partial import Selection
from agent.documents.interface.routes import CONSISTENCY, Response
from agent.runtime.api.call import Call
from agent.runtime.api.user_request import TOKEN_PARAMETER

_REQUEST: Final = Decoder(TurnRequest)
_CONSISTENCY_NAMES: Final = frozenset(parameter.name for parameter in CONSISTENCY)


class _OwnerCalls(PersonaCalls):
    """Runs a turn's operations in the session of its request, and at its consistency level."""

    is_remote = False

    def __init__(self, routes: RouteCaller, requests: ChatRequests, conversations: ConversationApi, replies: Replies, call: Call) -> None:
        plan = call.plan
        super().__init__(routes, persona_name(call), plan.parameters.get(TOKEN_PARAMETER, b""), plan.timeout_s, plan.sender.idempotency)
        self._shared_parameters |= {name: value for name, value in plan.parameters.items() if name in _CONSISTENCY_NAMES}
        self.written: Response = {}
        """What the response reports about the turn's write."""
        self._requests = requests
        self._conversations = conversations
        self._replies = replies
        self._call = call

    async def add_turn(self, batch: MessageImport, reply: NewMessage) -> None:
        """In one change. It needs no erasure fence, which never refuses a user's own message."""
        reply_id = reply.id
        assert reply_id is not None
        keep = self._requests.config.messages_max

        def edit(editor: Editor) -> None:
            importing.append_batch(editor, self.persona, batch, keep=0)
            editor.stamp += 1  # messages sort by their stamps
            self.written["dropped"] = conversation.add(editor, self.persona, reply_id, reply, keep, time.time())

        key = await conversation_key(self._requests, self._call, reply.conversation)
        names = [name for message in batch.messages for name in (message.id, message.alternative_to)]
        names += [reply_id, reply.reply_to, reply.alternative_to]
        oldest = len(batch.messages) + 1 if keep else 0
        selection = Selection().add(conversation.MESSAGES, keys=names, newest=1, oldest=oldest)
        envelope = await self._conversations.commit(self._call, ConversationWrite(key, edit, batch.user or "", selection))
        self.written.update(envelope)
        await self._replies.expect_tokens(ReplyKey(key, reply.alternative_to or reply_id, reply_id))


class TurnApi:
    def __init__(
        self,
        requests: ChatRequests,
        conversations: ConversationApi,
        replies: Replies,
        routes: RouteCaller,
        reach_of: ReachOf = default_reach,
    ) -> None:
        self._reach_of = reach_of
        self._requests = requests
        self._conversations = conversations
        self._replies = replies
        self._routes = routes

    async def begin(self, call: Call) -> Response:
        calls = _OwnerCalls(self._routes, self._requests, self._conversations, self._replies, call)
        request = call.read_body(_REQUEST)
        if request.remember is None and request.bytes:
            request = replace(request, remember=await self._reach_of(calls.persona, request.user))
        start = await begin(calls, request)
        return asdict(start) if start.reply is None else asdict(start) | calls.written
