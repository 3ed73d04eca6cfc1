"""Checks the tokens that a writer sends, and builds a reader's pages of them. An agent without a store needs these too."""

import re
from typing import Final

from msgspec.structs import replace

from agent.documents.crdt.editor import EditError, encode_value
from agent.documents.interface.routes import Response
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.payloads import checked_payload
from agent.roleplay.chat.conversations.stored_message import INTERRUPTED
from agent.roleplay.chat.personas import ids, model
from agent.roleplay.chat.replies.live import Reply, ReplyKey
from agent.roleplay.chat.replies.reply_model import Output
from agent.runtime.api.errors import NO, ApiError, bad

_CURSOR: Final = re.compile(r"([0-9]{1,18})(?:\.([0-9]{1,18}))?")


def check_values(tokens: model.ReplyTokens) -> None:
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


def within_limits(tokens: model.ReplyTokens, output: Output) -> model.ReplyTokens:
    """The request itself if it fits. Otherwise an interruption with as much as fits."""
    room = max(model.MESSAGE_LENGTH_MAX - tokens.offset, 0)
    parts_fit = output.has_room(tokens.parts_offset, tokens.parts)
    if len(tokens.text) <= room and parts_fit:
        return tokens
    return replace(tokens, text=tokens.text[:room], parts=tokens.parts if parts_fit else [], end=INTERRUPTED)


def is_plain_addition(tokens: model.ReplyTokens, reply: Reply) -> bool:
    """Whether the tokens are valid, and only extend the reply in memory."""
    try:
        check_values(tokens)
    except ApiError:
        return False
    output = reply.output
    if tokens.end is not None or tokens.run != reply.run or not reply.is_streaming or reply.is_ending:
        return False
    has_gap = tokens.offset > len(output.text) or tokens.parts_offset > output.parts_length
    return not has_gap and within_limits(tokens, output) is tokens


def reply_key(persona: str, conversation: str, message: str, alternative: str) -> ReplyKey:
    return ReplyKey(ids.conversation_key(persona, conversation), message, alternative)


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
