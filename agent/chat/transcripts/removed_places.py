"""Finds the resent messages that stand where a forgotten or deleted one did.

A trace recognizes only unchanged sentences, so the place is the only sign of a corrected copy.
"""

from collections.abc import Iterator
from itertools import pairwise

from agent.chat.conversations import forgetting
from agent.chat.transcripts.continuation import BEFORE_START
from agent.chat.transcripts.matching import Match
from agent.chat.transcripts.messages import ASSISTANT, KeptMessage, SentMessage, newest_start


def copies_in(transcript: list[SentMessage], history: list[KeptMessage]) -> list[Match]:
    """Pair a fork's unchanged messages with those of its original."""
    shown = ((place, kept) for place, kept in enumerate(history) if kept.speech)
    places = {(kept.role, kept.wording.letters): place for place, kept in shown}
    keys = ((sent.role, sent.wording.letters) for sent in transcript)
    return [Match(index, places[key]) for index, key in enumerate(keys) if key in places]


def substitutes(
    transcript: list[SentMessage],
    history: list[KeptMessage],
    matches: list[Match],
    missing: set[int],
) -> Iterator[SentMessage]:
    """Yield the messages in the place of removed ones.

    `missing` has the fingerprints of the removed texts of which the transcript has no exact copy.
    """
    end = Match(newest_start(transcript), len(history))
    resent = [match for match in matches if match.sent < end.sent]
    if not resent:
        return
    deleted = (forgetting.held_by(kept.message, forgetting.DELETED) for kept in history)
    deletions = sum(trace[0] in missing for traces in deleted for trace in traces)
    for before, after in pairwise([BEFORE_START, *resent, end]):
        unknown = transcript[before.sent + 1 : after.sent]
        if not unknown or after.kept <= before.kept:
            continue
        between = history[before.kept + 1 : after.kept]
        if not all(kept.is_set_aside for kept in between):
            continue
        if after is end and [sent.role for sent in unknown] != [ASSISTANT]:
            continue  # these may be turns that an outage has left unstored
        roles = [kept.role for kept in between if _is_missing(kept, missing)]
        with_neighbours = transcript[max(before.sent, 0) : after.sent + 1]
        if deletions and len(unknown) <= deletions + 1 and _alternates(with_neighbours):
            yield from unknown
        elif len(unknown) <= len(between) + 1:
            yield from (sent for sent in unknown if sent.role in roles)


def _is_missing(kept: KeptMessage, missing: set[int]) -> bool:
    return bool(kept.traces) and all(trace[0] in missing for trace in kept.traces)


def _alternates(messages: list[SentMessage]) -> bool:
    """Tell turns from a client's note, which has the role of a neighbour."""
    return all(one.role != following.role for one, following in pairwise(messages))
