"""The HTTP API for streamed replies: write tokens, follow them, and stop the reply. `replies.py` describes the design."""

from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import UNSET
from msgspec.json import Decoder
from msgspec.structs import replace

from agent.chat import conversation_model as conversation
from agent.chat import model
from agent.chat.api import required_id
from agent.chat.conversation_api import conversation_key
from agent.chat.layout import ChatRequests
from agent.chat.payloads import checked_payload
from agent.chat.replies import Replies, Reply, ReplyKey, Stored
from agent.chat.stored_message import INTERRUPTED, STOPPED, STREAMING, Alternative
from agent.documents.api.requests import Response, wait_time
from agent.documents.erasure.revocation import token_user
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.api.user_request import forbidden

COMPLETE: Final = "complete"
"""Responses report it for a message that has no status."""
_TOO_LONG: Final = (
    f"a message has at most {model.MESSAGE_LENGTH_MAX} characters; "
    "the reply is stored up to there as interrupted, so put the rest into another message"
)
_TOKENS: Final = Decoder(model.ReplyTokens)


def _not_found(key: ReplyKey) -> ApiError:
    return ApiError(404, "message_not_found", f"message {key.message} is not in this conversation, or has not arrived here yet", NO)


def _status_of(version: Alternative) -> str:
    return COMPLETE if version.status is UNSET else version.status


def _finished(version: Alternative, text: str, last: model.ReplyTokens) -> Alternative:
    """The reply with its whole text, and with what the writer's last request adds."""
    version = replace(version, content=text, status=INTERRUPTED if last.end == INTERRUPTED else UNSET, streaming_until=UNSET)
    if last.metadata is not None:
        version = replace(version, metadata=conversation.checked_metadata(last.metadata))
    if last.payload is not None:
        version = replace(version, payload=checked_payload(last.payload))
    return version


def _stopped(version: Alternative, text: str) -> Alternative:
    return replace(version, content=max(text, str(version.content), key=len), status=STOPPED, streaming_until=UNSET)


class ReplyApi:
    def __init__(self, requests: ChatRequests, replies: Replies) -> None:
        self._requests = requests
        self._replies = replies

    async def _reply(self, call: Call) -> Reply:
        """The reply that the request names. Only the first request for it reads storage."""
        document = await conversation_key(self._requests, call)
        message_id = required_id(call, "a message's ID")
        key = ReplyKey(document, message_id, call.plan.text("alternative"))
        reply = self._replies.get(key)
        if reply is not None and not reply.is_deleted:
            return reply
        required = self._requests.requirement(call, key.document)
        served = await self._requests.consistency.read(key.document, required, partial(self._replies.load, key))
        if served.value is None:
            raise _not_found(key)
        return self._replies.open(key, served.value)

    async def _stored(self, key: ReplyKey) -> Stored:
        stored = (await self._replies.load(key)).value
        if stored is None:
            raise _not_found(key)
        return stored

    async def _end(self, call: Call, reply: Reply, change: Callable[[Alternative], Alternative]) -> Response:
        """Store the reply's end. If it had already ended, the response has that status."""
        key = reply.key
        edit = partial(conversation.update_streaming, message_id=key.message, alternative_id=key.alternative, change=change)
        written = await self._requests.write(call, key.document, edit, "", key.selection(), unlimited=True)
        stored = await self._stored(key)
        reply.on_stored(stored)
        return {"status": _status_of(stored.version), "session": written["session"]}

    async def write(self, call: Call) -> Response:
        tokens = call.read_body(_TOKENS)
        reply = await self._reply(call)
        if token_user(call.plan) not in ("", reply.stored.author):
            raise forbidden("only a message's author may stream into it")
        if not reply.is_streaming:
            return {"status": _status_of(reply.stored.version)}
        room = max(model.MESSAGE_LENGTH_MAX - tokens.offset, 0)
        if not self._replies.write(reply, tokens.offset, tokens.text[:room]):
            raise ApiError(409, "text_missing", f"offset: the agent has only {len(reply.text)} characters; send the text from 0", NO)
        if len(tokens.text) > room:
            await self._end(call, reply, partial(_finished, text=reply.text, last=model.ReplyTokens(0, end=INTERRUPTED)))
            raise ApiError(413, "too_large", _TOO_LONG, UNKNOWN)
        if tokens.end is None:
            return {"status": STREAMING}
        return await self._end(call, reply, partial(_finished, text=reply.text, last=tokens))

    async def stop(self, call: Call) -> Response:
        reply = await self._reply(call)
        if not reply.is_streaming:
            return {"status": _status_of(reply.stored.version)}
        return await self._end(call, reply, partial(_stopped, text=reply.text))

    async def follow(self, call: Call) -> Response:
        offset = call.plan.number("after", 0)
        reply = await self._reply(call)
        await self._replies.wait(reply, offset, wait_time(call))
        if reply.is_deleted:
            raise _not_found(reply.key)
        if reply.is_streaming and not reply.is_abandoned:
            return {"status": STREAMING, "text": reply.text[offset:], "cursor": str(max(offset, len(reply.text)))}
        stored = await self._stored(reply.key) if reply.is_streaming else reply.stored
        content = str(stored.version.content)
        status = INTERRUPTED if stored.version.status == STREAMING else _status_of(stored.version)
        return {"status": status, "text": content[offset:], "cursor": str(len(content)), "message": stored.message}
