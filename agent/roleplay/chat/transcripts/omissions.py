"""Decides whether the user has deleted the messages that a transcript leaves out in its middle, or the client has dropped them.

A user deletes a few messages once. A client that trims leaves out more with each turn, starts at the beginning, or sends a summary.
"""

from typing import Final, NamedTuple

from agent.roleplay.chat.transcripts.messages import KeptMessage

DELETED_MESSAGES_MAX: Final = 12
"""A longer stretch that goes at once is taken to have been summarized or hidden."""
DELETED_START_MAX: Final = 4
"""The same for one at the start of a chat, which is where users hide messages to save tokens."""
TRIMMED: Final = 0


class Stretch(NamedTuple):
    """Neighbouring messages that the transcript lacks. If they have one role, those of the other may stand between them."""

    messages: list[KeptMessage]
    follows_speech: bool
    """The transcript has an earlier message of the user, so the client has not simply dropped the oldest ones."""
    has_substitute: bool
    """Something else stands in their place, which may be a summary."""


class Verdict(NamedTuple):
    deleted: list[KeptMessage]
    suspected: list[KeptMessage]
    """Those that count as deleted unless the stretch grows with the next turn."""
    restored: list[KeptMessage]
    """Those that were taken for deleted before the stretch grew."""
    notes: dict[str, int]
    """For `ClientNotes.omitted`."""


def judge(stretches: list[Stretch], previous: dict[str, int]) -> Verdict:
    """`previous` has the notes of the previous turn."""
    verdict = Verdict([], [], [], {})
    for stretch in stretches:
        name = stretch.messages[0].message.id
        length = len(stretch.messages)
        visible = [kept for kept in stretch.messages if not kept.is_set_aside]
        earlier_length = previous.get(name)
        if earlier_length is not None and earlier_length < length:
            verdict.restored.extend(kept for kept in stretch.messages[:earlier_length] if kept.is_deleted)
            verdict.notes[name] = TRIMMED
        elif len(visible) > (DELETED_MESSAGES_MAX if stretch.follows_speech else DELETED_START_MAX):
            verdict.notes[name] = TRIMMED
        elif visible and not stretch.has_substitute:
            if stretch.follows_speech or earlier_length == length:
                verdict.deleted.extend(visible)
            else:
                verdict.suspected.extend(visible)
            if earlier_length is None:
                verdict.notes[name] = length
    return verdict
