"""Recognizes the usual request: an unchanged copy of the chat's end, and one new message.

Such a request changes no stored message, so only its last turns need to be aligned.
"""

from typing import Final

from agent.roleplay.chat.conversations import forgetting, quoting
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER, KeptMessage
from agent.roleplay.chat.transcripts.prompts import Prompt

ALIGNED_END: Final = 4
_MARKS: Final = frozenset({quoting.KEY, forgetting.FORGOTTEN, forgetting.DELETED})


def is_exact_resend(transcript: Prompt, stored: list[StoredMessage], user: str) -> bool:
    resent = transcript.messages[-1 - transcript.compared : -1]
    if not 2 * ALIGNED_END <= len(resent) <= len(stored) or transcript.opening:
        return False
    if transcript.messages[-1].role != USER or not _is_settled(stored, user):
        return False
    for sent, message in zip(resent, stored[-len(resent) :], strict=True):
        role = USER if message.author == user else ASSISTANT
        if sent.role != role or sent.text.strip() != str(message.content).strip():
            return False
        if sent.original or sent.payload or message.payload:
            return False
    return True


def _is_settled(stored: list[StoredMessage], user: str) -> bool:
    """Tell whether nothing is set aside, and the previous request has left no question open."""
    for message in stored:
        for version in message.alternatives or (message,):
            if version.metadata and not _MARKS.isdisjoint(version.metadata):
                return False
    last = KeptMessage(stored[-1], user)
    notes = last.notes
    has_doubts = notes.scaffolding or notes.removed or notes.unconfirmed or notes.omitted
    return last.is_generated and not (has_doubts or notes.appended)
