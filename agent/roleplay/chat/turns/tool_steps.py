"""Finds the stored part of a tool loop's request, by the ID of its tool call.

A client that sends only its newest message still repeats it with each tool's result. Taken for a transcript, that would restart the chat.
"""

from typing import NamedTuple

from agent.roleplay.chat.conversations.lines import ASSISTANT, TOOL, USER
from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import TurnRequest


class ToolStep(NamedTuple):
    messages: list[Payload]
    """The last call and its results."""
    question_id: str
    """Of the stored message with which the request's turn starts."""


def _call_ids(message: Payload | None) -> list[object]:
    calls = (message or {}).get("tool_calls")
    return [call.get("id") for call in calls if isinstance(call, dict)] if isinstance(calls, list) else []


async def find(calls: PersonaCalls, request: TurnRequest) -> ToolStep | None:
    """None unless the request holds a single turn, and its named chat has earlier ones. Raises ApiError."""
    if not request.conversation or request.keeps_history:
        return None
    spoken = [message for message in request.messages if message["role"] in (USER, ASSISTANT, TOOL)]
    roles = [message["role"] for message in spoken]
    if roles[-1:] != [TOOL] or USER not in roles:
        return None
    asked = roles.index(USER)
    replies = [place for place in range(asked, len(roles)) if roles[place] == ASSISTANT]
    if not replies or USER in roles[replies[0] :] or not (ids := _call_ids(spoken[replies[-1]])):
        return None
    called = replies[-1]
    stored = await calls.history(request.conversation, 2 * len(spoken))
    places = [place for place, message in enumerate(stored) if _call_ids(message.payload or None) == ids]
    if not places or places[-1] <= called:
        return None
    question = stored[places[-1] - called + asked]
    return ToolStep(spoken[called:], question.id) if question.author == request.user else None
