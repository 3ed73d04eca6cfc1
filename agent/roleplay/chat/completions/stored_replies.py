"""Follows a request's IDs of earlier replies to their stored chat: `previous_response_id`, and references to items."""

from itertools import takewhile
from typing import Final

from agent.roleplay.chat.completions.formats.reply_ids import ReplyId, read_id
from agent.roleplay.chat.conversations import hidden_branches, lines
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.transcripts.roles import INSTRUCTION_ROLES
from agent.roleplay.chat.turns.calls import LATEST_MESSAGES_MAX, PersonaCalls
from agent.runtime.api.errors import NO, ApiError, bad

BRANCH_MESSAGES_MAX: Final = 200
"""How much of its chat a request gets that goes back to an earlier reply."""
READS_MAX: Final = 128
"""For the references that are not among their chat's latest messages."""
NAME_LENGTH_MAX: Final = 200


def _conversation_of(reply: ReplyId | None, user: str) -> str:
    name = "" if reply is None else f"{user}/{reply.chat}"
    return name if reply is not None and max(len(name), len(reply.message)) <= NAME_LENGTH_MAX else ""


def _shown_as(message: StoredMessage | None, reply: ReplyId) -> StoredMessage | None:
    version = None if message is None else message.version(reply.version)
    return None if message is None or version is None else message.selecting(version)


def _as_sent(message: StoredMessage, user: str) -> Payload | None:
    """Return the message as a client would resend it, unless it is hidden or forgotten."""
    line = lines.line_of(message, user)
    return None if line is None else {"role": line.role, "content": message.content or None, **(line.extra or {})}


async def continue_after(calls: PersonaCalls, user: str, response_id: str, messages: list[Payload]) -> tuple[str, list[Payload]]:
    """Return the response's conversation, and the messages for it. Raises ApiError, with 404 unless it is the user's.

    After the chat's last reply, the new messages are enough. After any other, they follow a transcript up to it, and so start a branch.
    """
    reply = read_id(response_id)
    conversation = _conversation_of(reply, user)
    target = None
    if reply is not None and conversation:
        latest = await calls.history(conversation, 1)
        if [(one.id, one.selected_id) for one in latest] == [(reply.message, reply.version)]:
            return conversation, messages
        target = _shown_as(await calls.message(conversation, reply.message), reply)
    if target is None:
        detail = f"previous_response_id: the response {response_id[:100]!r} was not found among this user's chats with this persona"
        raise ApiError(404, "previous_response_not_found", detail, NO)
    log = await calls.all_branches(conversation, BRANCH_MESSAGES_MAX, before=target.id)
    path, _ = hidden_branches.path_to([*log, hidden_branches.Placed(target, "")])
    earlier = [sent for message in path if (sent := _as_sent(message, user)) is not None]
    while earlier and earlier[0]["role"] == lines.TOOL:  # its call is further back
        del earlier[0]
    leading = list(takewhile(lambda message: message["role"] in INSTRUCTION_ROLES, messages))
    return conversation, leading + earlier + messages[len(leading) :]


async def with_references(calls: PersonaCalls, user: str, messages: list[Payload], references: dict[int, str]) -> list[Payload]:
    """Fill in the replies that the client has only named. One that is not stored, or no longer, is left out. Raises ApiError."""
    chats: dict[str, dict[str, StoredMessage]] = {}
    reads = 0
    filled = list(messages)
    for place, item_id in references.items():
        reply = read_id(item_id)
        conversation = _conversation_of(reply, user)
        if reply is None or not conversation:
            continue
        if conversation not in chats:
            reads += 1
            latest = await calls.history(conversation, min(2 * len(messages), LATEST_MESSAGES_MAX))
            chats[conversation] = {one.id: one for one in latest}
        message = chats[conversation].get(reply.message)
        if message is None:
            reads += 1
            message = await calls.message(conversation, reply.message)
        if reads > READS_MAX:
            raise bad("input", item_id, f"at most {READS_MAX} references beyond a chat's latest messages; send those items whole")
        if (shown := _shown_as(message, reply)) is not None and (sent := _as_sent(shown, user)) is not None:
            filled[place] = sent | {name: value for name, value in messages[place].items() if value}
    return [one for place, one in enumerate(filled) if place not in references or one["content"] or "tool_calls" in one]
