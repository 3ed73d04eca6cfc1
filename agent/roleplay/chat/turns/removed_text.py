"""Recognizes the forgotten and deleted messages among those that a request would store."""

from functools import cached_property
from itertools import groupby

from agent.roleplay.chat.conversations import forgetting
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.transcripts import removed_places
from agent.roleplay.chat.transcripts.continuation import Continuation
from agent.roleplay.chat.transcripts.messages import ASSISTANT, Identity, KeptMessage, SentMessage, deleted_traces_in, stored_sentences
from agent.roleplay.chat.transcripts.wording import without_label


def traces_in(history: list[KeptMessage]) -> list[forgetting.Trace]:
    """Return the traces of the messages that must not return. One that the client deleted may."""
    traces = []
    for kept in history:
        if not kept.is_deleted:
            traces += kept.traces
        traces += forgetting.held_by(kept.message, forgetting.DELETED)
        traces += forgetting.held_by(kept.message, forgetting.EDITED)
    return traces


class RemovedText:
    """Compares a transcript with the traces in its `own` chat, and in the `originals` that it copies."""

    def __init__(self, place: Continuation, own: list[KeptMessage], originals: list[list[KeptMessage]]) -> None:
        self._stored = own + [kept for history in originals for kept in history]
        self.traces = traces_in(self._stored)
        self._place = place
        self._transcript = place.messages
        self._originals = originals
        self._common: dict[str, set[int]] = {}

    def has(self, sent: SentMessage) -> bool:
        """Tell whether a resent message is a removed one, an altered copy, or a piece of one."""
        if not self.traces:
            return False
        if self.has_unchanged(sent):
            return True
        if not self._unmatched:
            return False
        if sent.identity in self._substitutes:
            return True
        if sent.role not in self._common:
            self._common[sent.role] = stored_sentences(self._stored, sent.role)
        return forgetting.is_copy(sent.text, self._unmatched, common=self._common[sent.role])

    def has_unchanged(self, sent: SentMessage) -> bool:
        texts = (sent.traced_text, without_label(sent.traced_text))
        is_whole = any(forgetting.is_copy(text, self.traces, exactly=True) for text in texts)
        return is_whole or sent.identity in self._pieces

    def may_belong_to(self, messages: list[KeptMessage], sent: SentMessage) -> bool:
        """Tell whether a message was forgotten among these, or was deleted, which leaves no place."""
        traces = traces_in(messages) + deleted_traces_in(self._stored)
        return forgetting.is_copy(sent.traced_text, traces, exactly=True)

    @cached_property
    def _unmatched(self) -> list[forgetting.Trace]:
        """Return the traces without an exact copy in the transcript, which may have an altered one."""
        resent = {fingerprint(sent.text) for sent in self._transcript}
        return [trace for trace in self.traces if trace[0] not in resent]

    @cached_property
    def _substitutes(self) -> set[Identity]:
        transcript = self._transcript
        chats = [(self._place.history, self._place.matches)]
        chats += [(one, removed_places.copies_in(transcript, one)) for one in self._originals]
        missing = {trace[0] for trace in self._unmatched}
        found: set[Identity] = set()
        for history, matches in chats:
            places = removed_places.RemovedPlaces(transcript, history, missing)
            found.update(sent.identity for sent in places.substitutes(matches))
        return found

    @cached_property
    def _pieces(self) -> set[Identity]:
        """Find the pieces of removed replies that the client shows as several messages."""
        removed: set[Identity] = set()
        for role, run in groupby(self._transcript, key=lambda sent: sent.role):
            pieces = [sent.identity for sent in run]
            text = "".join(piece.text for piece in pieces)
            if role == ASSISTANT and forgetting.is_copy(text, self.traces, exactly=True):
                removed.update(pieces)
        return removed
