"""Finds the resent messages that stand where a forgotten or deleted one did.

A trace recognizes only unchanged sentences, so the place is the only sign of a corrected copy.
"""

from collections.abc import Iterator
from itertools import pairwise, takewhile

from agent.roleplay.chat.conversations import forgetting
from agent.roleplay.chat.transcripts.continuation import BEFORE_START
from agent.roleplay.chat.transcripts.matching import Match
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER, KeptMessage, SentMessage, newest_start
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS


def copies_in(transcript: list[SentMessage], history: list[KeptMessage]) -> list[Match]:
    """Pair a fork's unchanged messages with those of its original."""
    shown = ((place, kept) for place, kept in enumerate(history) if kept.speech)
    places = {(kept.role, kept.wording.letters): place for place, kept in shown}
    keys = ((sent.role, sent.wording.letters) for sent in transcript)
    return [Match(index, places[key]) for index, key in enumerate(keys) if key in places]


def _without_abandoned_turns(rest: list[KeptMessage]) -> list[KeptMessage]:
    """Cut the stored messages after the last match at the question that the client replaces."""
    hidden = list(takewhile(lambda kept: kept.is_set_aside, rest))
    following = rest[len(hidden) :]
    return hidden if following and following[0].role == USER else rest


class RemovedPlaces:
    """Compares a transcript with one stored chat.

    `missing` has the fingerprints of the removed texts of which the transcript has no exact copy.
    """

    def __init__(self, transcript: list[SentMessage], history: list[KeptMessage], missing: set[int]) -> None:
        self._transcript = transcript
        self._history = history
        self._missing = missing
        self._deleted: list[forgetting.Trace] = []
        self._latest_deletion = -1
        """The place of the last message that holds the trace of a missing deleted one."""
        for place, kept in enumerate(history):
            traces = forgetting.held_by(kept.message, forgetting.DELETED)
            self._deleted += traces
            if any(trace[0] in missing for trace in traces):
                self._latest_deletion = place

    def substitutes(self, matches: list[Match]) -> Iterator[SentMessage]:
        """Yield the messages in the place of removed ones."""
        end = Match(newest_start(self._transcript), len(self._history))
        resent = [match for match in matches if match.sent < end.sent]
        if not resent:
            return
        for before, after in pairwise([BEFORE_START, *resent, end]):
            span = self._transcript[before.sent + 1 : after.sent]
            between = self._history[before.kept + 1 : after.kept]
            if after is end:
                span = self._without_later_turns(span)
                if self._is_certain(resent):
                    between = _without_abandoned_turns(between)
            unknown = [sent for sent in span if not self._is_deleted(sent)]
            if not unknown or after.kept <= before.kept:
                continue
            if not all(kept.is_set_aside for kept in between):
                continue
            if len(unknown) == 1 and self._has_deletion(before, after):
                yield from unknown
            elif len(unknown) <= len(between) + 1:  # one may be a note
                roles = [kept.role for kept in between if self._is_missing(kept)]
                yield from (sent for sent in unknown if sent.role in roles)

    def _is_certain(self, matches: list[Match]) -> bool:
        """Tell whether the last match is more than a short line that the user has said twice."""
        last = matches[-1]
        if len(self._transcript[last.sent].text) >= DISTINCTIVE_LETTERS:
            return True
        return any((one.sent + 1, one.kept + 1) == (last.sent, last.kept) for one in matches)

    def _without_later_turns(self, span: list[SentMessage]) -> list[SentMessage]:
        """Drop the last resent messages if they may be turns that an outage has left unstored.

        A message before the copy of a deleted one cannot be such a turn.
        """
        if [sent.role for sent in span if not self._is_deleted(sent)] == [ASSISTANT]:
            return span
        for index, sent in reversed(list(enumerate(span))):
            if len(sent.text) >= DISTINCTIVE_LETTERS and self._is_deleted(sent):
                return span[:index]
        return []

    def _is_deleted(self, sent: SentMessage) -> bool:
        return forgetting.is_copy(sent.traced_text, self._deleted, exactly=True)

    def _is_missing(self, kept: KeptMessage) -> bool:
        return bool(kept.traces) and all(trace[0] in self._missing for trace in kept.traces)

    def _has_deletion(self, before: Match, after: Match) -> bool:
        """Tell whether a deletion has left a hole between two matches.

        Its trace has no place, but is with a later message, or the one that was then the last.
        A client's note has the role of a neighbour, and a greeting precedes no generated reply.
        """
        if self._latest_deletion < max(before.kept, 0):
            return False
        if before is BEFORE_START and not self._history[after.kept].is_generated:
            return False
        with_neighbours = self._transcript[max(before.sent, 0) : after.sent + 1]
        return all(one.role != following.role for one, following in pairwise(with_neighbours))
