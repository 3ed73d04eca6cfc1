"""Notices an edit or a deletion in the older part of a long transcript, which is normally not compared with the stored chat.

A reply's notes hold checksums of that part. It is found again by its distance from the reply, since clients drop messages from the start.
"""

from typing import Final

from agent.roleplay.chat.transcripts.messages import SentMessage
from agent.roleplay.chat.transcripts.wording import key_of

RECENT_MESSAGES: Final = 90
"""These are always compared."""
DROPPED_MAX: Final = 20
"""How many messages a client may drop from the start in one turn without causing a comparison."""
UNSETTLED: Final = [0]
"""In place of a summary: compare the older part again."""


def _checksum(messages: list[SentMessage]) -> int:
    return key_of(*(message.identity.text for message in messages))


def summarize(messages: list[SentMessage]) -> list[int]:
    """Its length, and checksums of all of it, of its first message, and of what a client will not drop soon."""
    older = messages[:-RECENT_MESSAGES]
    if not older:
        return []
    return [len(older), _checksum(older), _checksum(older[:1]), _checksum(older[DROPPED_MAX:])]


def has_changed(messages: list[SentMessage], summary: list[int]) -> bool:
    """`messages` are those before the reply that has the summary."""
    if len(summary) != 4:
        return summary == UNSETTLED
    length, whole, first, lasting = summary
    older = messages[:-RECENT_MESSAGES]
    if _checksum(messages[:1]) == first:
        return _checksum(older) != whole
    lasting_length = max(length - DROPPED_MAX, 0)
    return len(older) == length or _checksum(older[max(len(older) - lasting_length, 0) :]) != lasting
