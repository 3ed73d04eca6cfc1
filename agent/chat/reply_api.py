"""The HTTP API for streamed replies: write tokens, follow them, and stop or continue the reply. `replies.py` describes the design."""

import re
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from msgspec import UNSET
from msgspec.json import Decoder
from msgspec.structs import replace

from agent.chat import conversation_model as conversation
from agent.chat import ids, model, reply_model
from agent.chat.api import persona_name, required_id
from agent.chat.conversation_api import conversation_key
from agent.chat.layout import ChatRequests
from agent.chat.payloads import checked_payload
from agent.chat.replies import Replies, Reply, ReplyKey, Stored
from agent.chat.reply_model import PARTS_BYTES_MAX, Output
from agent.chat.stored_message import INTERRUPTED, STOPPED, STREAMING, Alternative
from agent.core.crdt.editor import EditError, encode_value
from agent.documents.api.requests import Response, wait_time
from agent.documents.erasure.revocation import token_user
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, UNKNOWN, ApiError, bad
from agent.runtime.api.user_request import forbidden

COMPLETE: Final = "complete"
"""Responses report it for a message that has no status."""
_TOO_LONG: Final = (
    f"a message has at most {model.MESSAGE_LENGTH_MAX} characters and {PARTS_BYTES_MAX} bytes of parts; "
    "the reply is stored up to there as interrupted, so put the rest into another message"
)
_CURSOR: Final = re.compile(r"([0-9]{1,18})(?:\.([0-9]{1,18}))?")
_TOKENS: Final = Decoder(model.ReplyTokens)


def _not_found(key: ReplyKey) -> ApiError:
    return ApiError(404, "message_not_found", f"message {key.message} is not in this conversation, or has not arrived here yet", NO)


def _status_of(version: Alternative) -> str:
    return COMPLETE if version.status is UNSET else version.status


def _check_values(tokens: model.ReplyTokens) -> None:
    """Refuse at once what could not be stored later."""
    try:
        if tokens.parts:
            encode_value(tokens.parts)
        if tokens.metadata is not None:
            conversation.checked_metadata(tokens.metadata)
        if tokens.payload is not None:
            checked_payload(tokens.payload)
    except EditError as error:
        raise ApiError(413 if error.code == "too_large" else 400, error.code, str(error), NO) from None


def _within_limits(tokens: model.ReplyTokens, output: Output) -> model.ReplyTokens:
    """The request itself if it fits. Otherwise an interruption with as much as fits."""
    room = max(model.MESSAGE_LENGTH_MAX - tokens.offset, 0)
    parts_fit = output.has_room(tokens.parts_offset, tokens.parts)
    if len(tokens.text) <= room and parts_fit:
        return tokens
    return replace(tokens, text=tokens.text[:room], parts=tokens.parts if parts_fit else [], end=INTERRUPTED)


def is_plain_addition(tokens: model.ReplyTokens, reply: Reply) -> bool:
    """Whether the tokens are valid, and only extend the reply in memory."""
    try:
        _check_values(tokens)
    except ApiError:
        return False
    output = reply.output
    if tokens.end is not None or tokens.run != reply.run or not reply.is_streaming:
        return False
    has_gap = tokens.offset > len(output.text) or tokens.parts_offset > output.parts_length
    return not has_gap and _within_limits(tokens, output) is tokens


def spread_key(persona: str, conversation: str, message: str, alternative: str) -> ReplyKey:
    """Where a reply is, unless its conversation is still in the first layout."""
    return ReplyKey(ids.spread(ids.conversation_id(persona, conversation), conversation), message, alternative)


def parse_cursor(cursor: str) -> tuple[int, int | None]:
    """The offsets in the text and in the parts. A reader that wants no parts has only the first."""
    match = _CURSOR.fullmatch(cursor or "0")
    if match is None:
        raise bad("after", cursor, "a number, or the cursor of an earlier response")
    return int(match[1]), None if match[2] is None else int(match[2])


def page_of(output: Output, offset: int, parts_offset: int | None) -> Response:
    page: Response = {"text": output.text[offset:], "cursor": str(max(offset, len(output.text)))}
    if parts_offset is not None:
        page["cursor"] = f"{page['cursor']}.{max(parts_offset, output.parts_length)}"
        if pieces := output.pieces_after(parts_offset):
            page["parts"] = pieces
    return page


class ReplyApi:
    def __init__(self, requests: ChatRequests, replies: Replies) -> None:
        self._requests = requests
        self._replies = replies

    async def _reply(self, call: Call, run: int = 0) -> Reply:
        """The reply that the request names. Only the first request for it reads storage."""
        message_id = required_id(call, "a message's ID")
        key = spread_key(persona_name(call), call.plan.text("conversation"), message_id, call.plan.text("alternative"))
        if self._replies.get(key) is None:  # locating a conversation may need storage, which tokens must not
            key = key._replace(document=await conversation_key(self._requests, call))
        reply = self._replies.get(key)
        if reply is not None and reply.is_streaming and reply.run >= run:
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

    async def _end(self, call: Call, reply: Reply, change: Callable[..., Alternative]) -> Response:
        """Store the reply's end. If it had already ended, the response has that status."""
        key = reply.key
        written = await self._requests.write(call, key.document, reply.edit(change), "", key.selection(), unlimited=True)
        stored = (await self._replies.load(key)).value
        is_withdrawn = reply.last_request is not None and reply.last_request.end == INTERRUPTED
        reply.on_stored(stored)
        if stored is None and not is_withdrawn:
            raise _not_found(key)
        return {"status": INTERRUPTED if stored is None else _status_of(stored.version), "session": written["session"]}

    async def write(self, call: Call) -> Response:
        tokens = call.read_body(_TOKENS)
        _check_values(tokens)
        reply = await self._reply(call, tokens.run)
        if token_user(call.plan) not in ("", reply.stored.author):
            raise forbidden("only a message's author may stream into it")
        has_attachments = bool(tokens.parts) or tokens.payload is not None or tokens.metadata is not None
        if tokens.run != reply.run:
            if has_attachments:
                raise ApiError(409, "conflict", "run: another writer has continued this reply", NO)
            return {"status": STOPPED}
        status = _status_of(reply.stored.version)
        if status == COMPLETE or (status == STOPPED and not has_attachments):
            return {"status": status}
        if status == STOPPED:
            tokens = replace(tokens, offset=0, text="")
        return await self._take(call, reply, tokens)

    async def _take(self, call: Call, reply: Reply, tokens: model.ReplyTokens) -> Response:
        """What arrives after the reply's end is stored at once."""
        output = reply.output
        if tokens.offset > len(output.text) or tokens.parts_offset > output.parts_length:  # as after a change of owner
            detail = (
                f"offset: the agent has only {len(output.text)} characters, and parts of length {output.parts_length}; send both from 0"
            )
            raise ApiError(409, "text_missing", detail, NO)
        fitting = _within_limits(tokens, output)
        self._replies.write(reply, fitting)
        if fitting.end is None and reply.is_streaming:
            return {"status": STREAMING}
        reply.last_request = fitting
        try:
            response = await self._end(call, reply, partial(reply_model.ended, last=fitting))
        except ApiError as error:
            if error.status < 500:  # after an outage, the reply's task stores it
                reply.last_request = None
            raise
        if fitting is not tokens:
            raise ApiError(413, "too_large", _TOO_LONG, UNKNOWN)
        return response

    async def stop(self, call: Call) -> Response:
        reply = await self._reply(call)
        if not reply.is_streaming:
            return {"status": _status_of(reply.stored.version)}
        return await self._end(call, reply, reply_model.stopped)

    async def reopen(self, call: Call) -> Response:
        key = ReplyKey(await conversation_key(self._requests, call), required_id(call, "a message's ID"), "")
        edit = partial(reply_model.reopen, message_id=key.message, now=time.time())
        written = await self._requests.write(call, key.document, edit, "", key.selection(), unlimited=True)
        stored = await self._replies.expect_tokens(key)
        if stored is None:
            raise _not_found(key)
        version = stored.version
        so_far = {"content": version.content, "parts": version.parts or []}
        return {"id": key.message, "alternative": version.id, "run": version.run_number, **so_far, **written}

    async def follow(self, call: Call) -> Response:
        offset, parts_offset = parse_cursor(call.plan.text("after"))
        reply = await self._reply(call)
        await self._replies.wait(reply, offset, parts_offset, wait_time(call))
        if reply.is_deleted:
            raise _not_found(reply.key)
        if reply.is_streaming and not reply.is_abandoned:
            return {"status": STREAMING, **page_of(reply.output, offset, parts_offset)}
        stored = await self._stored(reply.key) if reply.is_streaming else reply.stored
        output = Output.of(stored.version)
        status = INTERRUPTED if stored.version.status == STREAMING else _status_of(stored.version)
        return {"status": status, **page_of(output, min(offset, len(output.text)), parts_offset), "message": stored.message}
