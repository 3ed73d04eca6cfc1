"""Recognizes the forgotten and deleted messages among those that a request would store."""

from functools import cached_property
from itertools import groupby

from agent.chat.conversations import forgetting
from agent.chat.scoring.fingerprints import fingerprint
from agent.chat.transcripts.messages import ASSISTANT, Identity, KeptMessage, SentMessage, stored_sentences


def traces_in(history: list[KeptMessage]) -> list[forgetting.Trace]:
    """Return the traces of the messages that must not return. One that the client deleted may."""
    traces = []
    for kept in history:
        if not kept.is_deleted:
            traces += kept.traces
        traces += forgetting.held_by(kept.message, forgetting.DELETED)
    return traces


class RemovedText:
    """Compares a transcript with the traces in its own chat, and in the chats that it copies."""

    def __init__(self, transcript: list[SentMessage], stored: list[KeptMessage]) -> None:
        self.traces = traces_in(stored)
        self._transcript = transcript
        self._stored = stored
        self._common: dict[str, set[int]] = {}

    def has(self, sent: SentMessage) -> bool:
        """Tell whether a resent message is a removed one, an altered copy, or a piece of one."""
        if not self.traces:
            return False
        if self._has_unchanged(sent):
            return True
        if not self._unmatched:
            return False
        if sent.role not in self._common:
            self._common[sent.role] = stored_sentences(self._stored, sent.role)
        return forgetting.is_copy(sent.text, self._unmatched, common=self._common[sent.role])

    def count_edits(self, unstored: list[SentMessage]) -> int:
        """Count the messages among these that may be edits of removed ones."""
        if not self._unmatched:
            return 0
        return sum(not self._has_unchanged(sent) for sent in unstored)

    def _has_unchanged(self, sent: SentMessage) -> bool:
        is_whole = forgetting.is_copy(sent.traced_text, self.traces, exactly=True)
        return is_whole or sent.identity in self._pieces

    @cached_property
    def _unmatched(self) -> list[forgetting.Trace]:
        """Return the traces without an exact copy in the transcript, which may have an altered one."""
        resent = {fingerprint(sent.text) for sent in self._transcript}
        return [trace for trace in self.traces if trace[0] not in resent]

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
