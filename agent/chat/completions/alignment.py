"""Compares a resent transcript with the end of a stored chat. It does no I/O."""

from difflib import SequenceMatcher
from itertools import pairwise
from typing import Final, NamedTuple

from agent.chat.completions.transcript import ASSISTANT, USER, Identity, SentMessage, identity_of
from agent.chat.context_model import ALIGNED_MESSAGES
from pilotfish.conversations import Alternative, Message

GENERATED_BY: Final = "generated_by"
"""The metadata key that names the model of a reply that this endpoint has relayed."""
CONVINCING_MATCHES: Final = 3
SHARED_OPENING_MAX: Final = 24
"""More common messages than this are no greeting or examples."""
DELETED_MESSAGES_MAX: Final = 4
"""A client that leaves out more messages in a row is taken to be saving tokens, so they can still be recalled."""


class KeptMessage:
    """A stored message, with the identities of its versions."""

    def __init__(self, message: Message, user: str) -> None:
        self.message = message
        default_role = USER if message.author == user else ASSISTANT
        self.role = str((message.payload or {}).get("role", default_role))
        self.identity = identity_of(self.role, message.content or "", message.payload)
        self.versions = {identity_of(self.role, one.content or "", one.payload): one.id for one in message.alternatives}

    @property
    def is_generated(self) -> bool:
        versions: list[Message | Alternative] = [self.message, *self.message.alternatives]
        return any(GENERATED_BY in one.metadata for one in versions)

    def shows(self, sent: Identity) -> bool:
        """After a stop, the client may lack the last tokens."""
        if self.message.status == "complete" or sent.role != self.role or sent in self.versions:
            return sent == self.identity
        return self.identity.text.startswith(sent.text) and sent.tool_calls in ((), self.identity.tool_calls)

    def identity_among(self, sent: set[Identity]) -> Identity:
        """The identity under which the client has this message, if it does."""
        for identity in (self.identity, *self.versions):
            if identity in sent:
                return identity
        if self.message.status == "complete":
            return self.identity
        return max(filter(self.shows, sent), default=self.identity)


class Pair(NamedTuple):
    """The indexes of one message in the transcript and in the history."""

    sent: int
    kept: int


_BEFORE_START: Final = Pair(-1, -1)


def _find_matches(transcript: list[SentMessage], history: list[KeptMessage]) -> list[Pair]:
    skipped = max(len(transcript) - ALIGNED_MESSAGES, 0)
    sent = [message.identity for message in transcript[skipped:]]
    distinct = set(sent)
    kept = [message.identity_among(distinct) for message in history]
    blocks = SequenceMatcher(None, sent, kept, autojunk=False).get_matching_blocks()
    matches = [Pair(skipped + block.a + offset, block.b + offset) for block in blocks for offset in range(block.size)]
    if len(matches) > 1:
        previous, last = matches[-2:]
        if history[last.kept].role == USER and last.kept - previous.kept > last.sent - previous.sent:
            matches.pop()  # a short message such as "Yes" also occurs later in the chat
    return matches


class Alignment:
    """`history` is the end of the chat's selected branch, and `is_whole` whether it begins with the first message."""

    def __init__(self, transcript: list[SentMessage], history: list[KeptMessage], *, is_whole: bool) -> None:
        self.transcript = transcript
        self.history = history
        self.matches = _find_matches(transcript, history)
        self._is_whole = is_whole
        end = self.matches[-1] if self.matches else self._end_without_matches()
        self.last = history[end.kept] if end.kept >= 0 else None
        """The stored message that `added` follows."""
        self.added = transcript[end.sent + 1 :]
        self.abandoned = history[end.kept + 1 :]
        """The stored messages after `last`, which the client no longer shows."""

    def _end_without_matches(self) -> Pair:
        """Only a chat that the client has named is continued without a match."""
        has_edited_start = self._is_whole and [one.role for one in self.history[:1]] == [one.role for one in self.transcript]
        return _BEFORE_START if has_edited_start else Pair(-1, len(self.history) - 1)

    def is_same_chat(self) -> bool:
        """Different chats share greetings and examples, so it takes a generated reply to justify abandoning the user's messages."""
        if not self.matches:
            return False
        unmatched_before = min(self.matches[-1].sent + 1, ALIGNED_MESSAGES) - len(self.matches)
        if any(self.history[pair.kept].is_generated for pair in self.matches):
            return len(self.matches) >= min(unmatched_before, CONVINCING_MATCHES)
        if any(message.role == USER for message in self.abandoned):
            return len(self.matches) > SHARED_OPENING_MAX
        starts_alike = self._is_whole and not unmatched_before and self.matches[0].kept == 0
        return starts_alike or len(self.matches) >= CONVINCING_MATCHES

    def fit(self) -> tuple[int, int]:
        """Greater for the more likely chat."""
        return len(self.matches), -len(self.abandoned)

    def changes(self) -> list[Pair]:
        """The messages up to `last` of which the client has another version than the selected one."""
        pairs = []
        for previous, match in pairwise([_BEFORE_START, *self.matches]):
            distance = match.sent - previous.sent
            is_anchored = previous != _BEFORE_START or self._is_whole
            if is_anchored and distance == match.kept - previous.kept:
                pairs += [Pair(previous.sent + step, previous.kept + step) for step in range(1, distance)]
            pairs.append(match)
        return [pair for pair in pairs if self._is_changed(pair)]

    def _is_changed(self, pair: Pair) -> bool:
        sent = self.transcript[pair.sent]
        kept = self.history[pair.kept]
        return sent.role == kept.role and not kept.shows(sent.identity)

    def superseded_ids(self) -> set[str]:
        """The stored messages that the client has replaced or deleted, which must not be recalled."""
        messages = self.abandoned + [self.history[pair.kept] for pair in self.changes()]
        for previous, match in pairwise(self.matches):
            between = self.history[previous.kept + 1 : match.kept]
            if len(between) <= DELETED_MESSAGES_MAX:
                messages += between
        return {kept.message.id for kept in messages}
