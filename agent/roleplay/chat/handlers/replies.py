"""The HTTP API for streamed replies: write tokens, follow them, and stop or continue the reply. `live.py` describes the design."""

import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from msgspec import UNSET
from msgspec.json import Decoder
from msgspec.structs import replace

from agent.documents.crdt.entries import Entry
from agent.documents.interface.routes import Response, wait_time
from agent.documents.interface.subjects import token_user
from agent.roleplay.chat.conversations.stored_message import INTERRUPTED, STOPPED, STREAMING, Alternative
from agent.roleplay.chat.handlers.conversations import conversation_key
from agent.roleplay.chat.personas import model
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.request_names import persona_name, required_id
from agent.roleplay.chat.replies import reply_model
from agent.roleplay.chat.replies.live import Change, Replies, Reply, ReplyKey, Stored
from agent.roleplay.chat.replies.reply_model import PARTS_BYTES_MAX, Output
from agent.roleplay.chat.replies.reply_tokens import check_values, page_of, parse_cursor, within_limits
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.api.user_request import forbidden

COMPLETE: Final = "complete"
"""Responses report it for a message that has no status."""
_TOO_LONG: Final = (
    f"a message has at most {model.MESSAGE_LENGTH_MAX} characters and {PARTS_BYTES_MAX} bytes of parts; "
    "the reply is stored up to there as interrupted, so put the rest into another message"
)
_TOKENS: Final = Decoder(model.ReplyTokens)
type Charging = Callable[[str, model.Metadata, float, float], Awaitable[None]]
"""Takes the user, the reply's metadata, the time at which the reply began, and how long to wait."""


def _not_found(key: ReplyKey) -> ApiError:
    return ApiError(404, "message_not_found", f"message {key.message} is not in this conversation, or has not arrived here yet", NO)


def _status_of(version: Alternative) -> str:
    return COMPLETE if version.status is UNSET else version.status


class ReplyApi:
    """Handles the routes that write, follow, stop and continue a reply."""

    def __init__(self, requests: ChatRequests, replies: Replies, charge: Charging | None = None) -> None:
        self._charge = charge
        self._requests = requests
        self._replies = replies

    async def _reply(self, call: Call, run: int = 0) -> Reply:
        """The reply that the request names. Only the first request for it reads storage."""
        message_id = required_id(call, "a message's ID")
        key = ReplyKey(conversation_key(self._requests, call), message_id, call.plan.text("alternative"))
        reply = self._replies.get(key)
        if reply is not None and reply.is_streaming and reply.run >= run:
            return reply
        return await self._load(call, key)

    async def _load(self, call: Call, key: ReplyKey) -> Reply:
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

    async def _end(self, call: Call, reply: Reply, change: Change, *, may_withdraw: bool = False, can_wait: bool = False) -> Response:
        """Store the reply's end. If it had already ended, the response has that status."""
        key = reply.key
        with reply.ending(change):
            written = await self._requests.commit(call, key.document, reply.as_write(change, can_wait=can_wait))
            stored = (await self._replies.load(key)).value
            reply.on_stored(stored)
        if stored is None and not may_withdraw:
            raise _not_found(key)
        return {"status": INTERRUPTED if stored is None else _status_of(stored.version), "session": written["session"]}

    async def write(self, call: Call) -> Response:
        tokens = call.read_body(_TOKENS)
        check_values(tokens)
        reply = await self._reply(call, tokens.run)
        if token_user(call.plan) not in ("", reply.stored.author):
            raise forbidden("only a message's author may stream into it")
        if reply.is_ending:
            await self._replies.wait_for_end(reply, call.plan.timeout_s)
            if reply.is_deleted:
                raise _not_found(reply.key)
        has_attachments = bool(tokens.parts) or tokens.payload is not None or tokens.metadata is not None
        if tokens.run != reply.run:
            if tokens.parts or tokens.payload is not None or (tokens.metadata or {}).keys() - {model.TOLD, model.USAGE}:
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
        fitting = within_limits(tokens, output)
        self._replies.write(reply, fitting)
        if fitting.end is None and reply.is_streaming:
            return await self._acknowledge(call, reply)
        before = reply.stored
        ended = partial(reply_model.ended, last=fitting)
        response = await self._end(call, reply, ended, may_withdraw=fitting.end == INTERRUPTED, can_wait=fitting.end == COMPLETE)
        await self._charge_once(call, before, tokens.metadata or {})
        if fitting is not tokens:
            raise ApiError(413, "too_large", _TOO_LONG, UNKNOWN)
        return response

    async def _charge_once(self, call: Call, before: Stored, metadata: model.Metadata) -> None:
        """Add the usage that an application reports to its user's ledger. A repeated end finds that usage stored."""
        is_new = metadata.get(model.USAGE) != before.version.metadata.get(model.USAGE)
        user = min(before.entries, key=Entry.order).subject
        requester = before.version.metadata.get(model.REQUESTED_BY)
        may_be_forged = token_user(call.plan) or call.plan.text("conversation").startswith(f"{user}/")
        if isinstance(requester, str) and not may_be_forged:
            user = requester
        has_user = user not in ("", persona_name(call)) and "/" not in user and user != before.author
        if self._charge is not None and is_new and has_user and not call.plan.flag("charged"):
            await self._charge(user, metadata, before.version.time, call.plan.timeout_s / 2)

    async def _acknowledge(self, call: Call, reply: Reply) -> Response:
        """A writer that offers to wait gets its response only when further tokens are wanted. Its next request finds out about an end."""
        if "wait" not in call.plan.parameters:
            return {"status": STREAMING}
        return {"status": STREAMING, "watched": await self._replies.hold_writer(reply, min(wait_time(call), call.plan.timeout_s))}

    async def stop(self, call: Call) -> Response:
        reply = await self._reply(call)
        if reply.is_streaming and not call.plan.text("alternative"):  # the session may have selected another in a different region
            reply = await self._load(call, reply.key._replace(alternative=""))
        await self._replies.catch_up(reply, call.plan.timeout_s / 2)  # the user may have seen the tokens on the writer's own response
        if not reply.is_streaming:
            return {"status": _status_of(reply.stored.version)}
        return await self._end(call, reply, reply_model.stopped)

    async def reopen(self, call: Call) -> Response:
        key = ReplyKey(conversation_key(self._requests, call), required_id(call, "a message's ID"), "")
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
        async with self._replies.watching(reply, offset, call.plan.timeout_s / 2):
            await self._replies.wait(reply, offset, parts_offset, wait_time(call))
        if reply.is_deleted:
            raise _not_found(reply.key)
        if reply.is_streaming and not reply.is_abandoned:
            named = {} if call.plan.text("alternative") else {"alternative": reply.key.alternative}
            return {"status": STREAMING, **page_of(reply.output, offset, parts_offset), **named}
        stored = await self._stored(reply.key) if reply.is_streaming else reply.stored
        output = Output.of(stored.version)
        status = INTERRUPTED if stored.version.status == STREAMING else _status_of(stored.version)
        return {"status": status, **page_of(output, min(offset, len(output.text)), parts_offset), "message": stored.message}
