"""Recognizes the retries of a client that names its chat and sends only its newest messages.

Its user may also have said the same thing twice, so a repeat counts as a retry only if the first
request never got a whole reply.
"""

from agent.roleplay.chat.conversations.stored_message import INTERRUPTED, STREAMING
from agent.roleplay.chat.transcripts.continuation import Continuation
from agent.roleplay.chat.transcripts.messages import ASSISTANT, FINISH_REASON, MODEL_ERROR, KeptMessage, SentMessage
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS


def is_retry(place: Continuation) -> bool:
    """Tell whether the chat has the new messages already, without a whole reply."""
    return _repeats_unanswered(place, place.history)


def retries_empty_reply(place: Continuation) -> bool:
    """Tell whether the client repeats a request whose reply was opened, but never written.

    That follows a storage timeout. While the reply may still come, a short line is a new
    message, since people send those twice.
    """
    if not _repeats_unanswered(place, place.history[:-1]):
        return False
    reply = place.history[-1].message
    if any(one.content or one.parts or not one.is_unfinished for one in reply.versions()):
        return False
    return not reply.is_streaming or _is_distinctive(place)


def _repeats_unanswered(place: Continuation, history: list[KeptMessage]) -> bool:
    if not (place.is_appended and place.added):
        return False
    end = len(history)
    while end and _invites_retry(history[end - 1], place):
        end -= 1
    asked = history[:end][-len(place.added) :]
    if len(asked) < len(place.added) or asked[-1].role == ASSISTANT:
        return False
    is_same = KeptMessage.has if end == len(history) else _is_identical
    return all(map(is_same, asked, place.added, strict=False))


def _is_identical(kept: KeptMessage, sent: SentMessage) -> bool:
    return kept.has(sent) and kept.payload == (sent.payload or {})


def _invites_retry(reply: KeptMessage, place: Continuation) -> bool:
    """Tell whether a reply has broken off. A user may also interrupt one to say "Go on" again."""
    if not reply.is_generated or reply.message.status not in (STREAMING, INTERRUPTED):
        return False
    reason = reply.metadata.get(FINISH_REASON)
    return reason == MODEL_ERROR or (reason is None and _is_distinctive(place))


def _is_distinctive(place: Continuation) -> bool:
    return len(place.added[-1].text) >= DISTINCTIVE_LETTERS
