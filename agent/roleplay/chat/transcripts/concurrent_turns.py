"""Detects turns that were stored at the same moment, so that neither counts as deleted.

Each reply notes the stored reply that its request followed. If two replies on one branch follow
the same one, the second request read the chat before the first was stored.
"""

from agent.roleplay.chat.transcripts.continuation import Continuation
from agent.roleplay.chat.transcripts.messages import ASSISTANT, KeptMessage, notes_of
from agent.roleplay.chat.transcripts.wording import key_of


def overtaken_messages(history: list[KeptMessage]) -> set[str | None]:
    """Return the IDs of the messages that were stored between a later turn's read and its write."""
    replies = [kept for kept in history if kept.is_generated]
    overtaken: set[str | None] = set()
    followers: dict[int, int] = {}
    for index, reply in enumerate(replies):
        followed = _first_followed(reply)
        if not followed:
            continue
        start = followers.get(followed, index)
        followers[followed] = index
        for other in replies[start:index]:
            if other.message.reply_to != reply.message.reply_to:  # or the request came twice
                overtaken |= {other.message.reply_to, other.message.id}
    return overtaken


def _first_followed(reply: KeptMessage) -> int:
    """Return the key of the reply that preceded this one when it was first stored, or 0.

    A request to continue a reply adds a version, which follows that reply itself.
    """
    followed = notes_of(reply.message.versions()).follows
    return 0 if followed == key_of(reply.message.id) else followed


def followed_reply(place: Continuation) -> int:
    """Return the key of the stored reply that a request follows, or that of the chat's start."""
    abandoned = set(place.abandoned)
    if abandoned and place.added and place.added[0].role == ASSISTANT:
        abandoned.remove(place.abandoned[0])  # an edited reply stays, with the edit as a version
    for kept in reversed(place.history):
        if kept.is_generated and kept not in abandoned:
            return key_of(kept.message.id)
    return key_of("start") if place.is_whole else 0
