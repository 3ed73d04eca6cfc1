"""Compares a resent transcript with the end of a stored chat. It does no I/O."""

from collections import defaultdict
from itertools import pairwise
from typing import Final, NamedTuple

from agent.chat.completions.transcript import ASSISTANT, USER, Identity, SentMessage, identity_of
from agent.chat.search.context_model import ALIGNED_MESSAGES
from pilotfish.conversations import Alternative, Message

GENERATED_BY: Final = "generated_by"
"""The metadata key that names the model of a reply that this endpoint has relayed."""
CONVINCING_MATCHES: Final = 3
DISTINCTIVE_LENGTH: Final = 40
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

    def has(self, sent: Identity) -> bool:
        return sent in self.versions or self.shows(sent)


class Pair(NamedTuple):
    """The indexes of one message in the transcript and in the history."""

    sent: int
    kept: int

    def moved(self, steps: int) -> "Pair":
        return Pair(self.sent + steps, self.kept + steps)


_BEFORE_START: Final = Pair(-1, -1)


class _Matcher:
    """Walks through both lists. After a difference, only a reply or a long message can resume the walk, since "Yes" may occur anywhere."""

    def __init__(self, transcript: list[SentMessage], history: list[KeptMessage]) -> None:
        self._sent = [message.identity for message in transcript]
        self._history = history
        self._places: dict[Identity, list[int]] = defaultdict(list)
        for place, kept in enumerate(history):
            for identity in {kept.identity, *kept.versions}:
                self._places[identity].append(place)

    def matches(self, *, is_whole: bool) -> list[Pair]:
        start = Pair(max(len(self._sent) - ALIGNED_MESSAGES, 0), 0)
        run = self._next_run(start)
        if is_whole and not start.sent and not (run and run[0].sent == 0):
            run = self._run_through(start, start) or run
        run = run or self._last_question(start)
        found: list[Pair] = []
        while run:
            found += run
            run = self._next_run(found[-1].moved(1))
        return found

    def _is_match(self, pair: Pair, start: Pair) -> bool:
        is_inside = start.sent <= pair.sent < len(self._sent) and start.kept <= pair.kept < len(self._history)
        return is_inside and self._history[pair.kept].has(self._sent[pair.sent])

    def _run_through(self, pair: Pair, start: Pair) -> list[Pair]:
        """The consecutive matches around a pair, from `start` on."""
        while self._is_match(pair.moved(-1), start):
            pair = pair.moved(-1)
        run = []
        while self._is_match(pair, start):
            run.append(pair)
            pair = pair.moved(1)
        return run

    def _next_run(self, start: Pair) -> list[Pair]:
        for index in range(start.sent, len(self._sent)):
            identity = self._sent[index]
            if identity.role == USER and len(identity.text) < DISTINCTIVE_LENGTH:
                continue
            places = [place for place in self._places.get(identity, ())[-ALIGNED_MESSAGES:] if place >= start.kept]
            if places:
                return max((self._run_through(Pair(index, place), start) for place in reversed(places)), key=len)
        return []

    def _last_question(self, start: Pair) -> list[Pair]:
        """For a transcript that has been cut down to it."""
        questions = [place for place, kept in enumerate(self._history) if kept.role == USER]
        return self._run_through(Pair(start.sent, questions[-1]), start) if questions else []


class Alignment:
    """`history` is the end of the chat's selected branch, and `is_whole` whether it begins with the first message."""

    def __init__(self, transcript: list[SentMessage], history: list[KeptMessage], *, is_whole: bool) -> None:
        self.transcript = transcript
        self.history = history
        self.matches = _Matcher(transcript, history).matches(is_whole=is_whole)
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
                pairs += [previous.moved(step) for step in range(1, distance)]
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
