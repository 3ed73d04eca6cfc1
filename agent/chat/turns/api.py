"""Serves `POST /v1/personas/NAME/turns` at the owner of the user's partition."""

import time
from typing import Final

from msgspec.json import Decoder
from msgspec.structs import asdict

from agent.chat.conversations import conversation_model as conversation
from agent.chat.conversations import importing
from agent.chat.conversations.api import conversation_key
from agent.chat.personas.layout import ChatRequests
from agent.chat.personas.model import MessageImport, NewMessage
from agent.chat.personas.request_names import persona_name
from agent.chat.replies.live import Replies, ReplyKey
from agent.chat.turns.begin import begin
from agent.chat.turns.calls import PersonaCalls, RouteCaller
from agent.chat.turns.model import TurnRequest
from agent.core.crdt.editor import Editor
from agent.core.crdt.partial import Selection
from agent.documents.interface.routes import Response
from agent.runtime.api.call import Call
from agent.runtime.api.user_request import TOKEN_PARAMETER

_REQUEST: Final = Decoder(TurnRequest)


class _OwnerCalls(PersonaCalls):
    def __init__(self, routes: RouteCaller, requests: ChatRequests, replies: Replies, call: Call) -> None:
        plan = call.plan
        super().__init__(routes, persona_name(call), plan.parameters.get(TOKEN_PARAMETER, b""), plan.timeout_s, plan.sender.idempotency)
        self._requests = requests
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
            conversation.add(editor, self.persona, reply_id, reply, keep, time.time())

        key = await conversation_key(self._requests, self._call, reply.conversation)
        names = [name for message in batch.messages for name in (message.id, message.alternative_to)]
        names += [reply_id, reply.reply_to, reply.alternative_to]
        oldest = len(batch.messages) + 1 if keep else 0
        selection = Selection().add(conversation.MESSAGES, keys=names, newest=1, oldest=oldest)
        await self._requests.write(self._call, key, edit, batch.user or "", selection, unlimited=True)
        await self._replies.expect_tokens(ReplyKey(key, reply.alternative_to or reply_id, reply_id))


class TurnApi:
    def __init__(self, requests: ChatRequests, replies: Replies, routes: RouteCaller) -> None:
        self._requests = requests
        self._replies = replies
        self._routes = routes

    async def begin(self, call: Call) -> Response:
        calls = _OwnerCalls(self._routes, self._requests, self._replies, call)
        return asdict(await begin(calls, call.read_body(_REQUEST)))
