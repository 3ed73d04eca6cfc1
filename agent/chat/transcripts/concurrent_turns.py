"""Detects turns that were stored at the same moment, so that neither counts as deleted.

Each reply notes the stored reply that its request followed. If two replies on one branch follow
the same one, the second request read the chat before the first was stored.
"""

from agent.chat.transcripts.continuation import Continuation, is_from_other_device
from agent.chat.transcripts.messages import KeptMessage
from agent.chat.transcripts.wording import key_of


def overtaken_messages(history: list[KeptMessage]) -> set[str | None]:
    """Return the IDs of the messages that were stored between a later turn's read and its write."""
    replies = [kept for kept in history if kept.is_generated and kept.notes.follows]
    overtaken: set[str | None] = set()
    followers: dict[int, int] = {}
    for index, reply in enumerate(replies):
        start = followers.get(reply.notes.follows, index)
        followers[reply.notes.follows] = index
        if not _was_unseen(replies[start], reply):
            continue
        for other in replies[start:index]:
            if other.message.reply_to != reply.message.reply_to:  # or the request came twice
                overtaken |= {other.message.reply_to, other.message.id}
    return overtaken


def _was_unseen(first: KeptMessage, second: KeptMessage) -> bool:
    """Tell whether the second request lacked the first reply, given that both follow the same one.

    A request that changes a reply's version also follows the reply before it, although it has both.
    """
    if len(first.message.versions()) == 1:
        return True
    has_same_length = first.notes.length == second.notes.length
    return has_same_length and is_from_other_device([first], second.notes.device)


def followed_reply(place: Continuation) -> int:
    """Return the key of the stored reply that a request follows, or that of the chat's start."""
    abandoned = set(place.abandoned)
    for kept in reversed(place.history):
        if kept.is_generated and kept not in abandoned:
            return key_of(kept.message.id)
    return key_of("start") if place.is_whole else 0
