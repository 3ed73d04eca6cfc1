"""Compares a transcript with a stored chat, and plans the changes that store what was said.

A transcript is a prompt, not a record: clients add instructions and examples, and drop, trim and summarize messages. These principles
take the place of a rule for each client. `continuation.py` applies the first two, and `differences.py` the fourth.

1. **The newest message is always stored.** What follows the last reply is compared only with what follows that reply in the stored chat.
   If it is the same, the user wants another reply. Otherwise it is new. If only instructions follow, see `closings.py`.
2. **Generated replies are the anchors.** No client can make one up, so one that comes back, even trimmed or labelled, names the chat
   and the place in it. Greetings and examples do not, since many chats share them.
3. **Speech comes back in its place, and scaffolding moves.** The next request therefore confirms a turn. A line that has moved is removed
   from the stored message, and from later messages when they arrive. See `scaffolding.py`.
4. **Stored speech changes only on positive evidence.** A trimmed reply, a summary or a missing start is none. When two readings
   remain, both texts are kept.
5. **Nothing is destroyed.** An edit becomes a version or a branch. A message that is narrowed or set aside keeps its text in its payload,
   which search and recall do not read.
"""

from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple

from agent.chat.personas.context_model import ALIGNED_MESSAGES
from agent.chat.transcripts import closings, older_part, scaffolding
from agent.chat.transcripts.closings import Purpose
from agent.chat.transcripts.continuation import Continuation
from agent.chat.transcripts.differences import Differences, Rewrite
from agent.chat.transcripts.messages import ASSISTANT, ClientNotes, KeptMessage, SentMessage, latest_notes, newest_start
from agent.chat.transcripts.wording import LABEL, key_of, line_key, without_label

SCAFFOLDING_LINES_MAX: Final = 200
MOVED_LINES_MAX: Final = 8


class Transcript(NamedTuple):
    messages: list[SentMessage]
    prefill: str = ""
    """The start of the reply, which the model continues."""
    compared: int = ALIGNED_MESSAGES
    """How many of the latest messages are compared with the stored chat."""
    speaker: str = ""
    """The persona's label, if the messages were unfolded from one."""
    instructions: str = ""
    """The text of its system messages."""
    keeps_history: bool = False
    closing: tuple[str, ...] = ()
    """The lines of the instructions after the last reply."""


class Alignment:
    """The arguments are those of `Continuation`. `inherited` is the scaffolding that the user's other chats have revealed."""

    def __init__(
        self, transcript: Transcript, history: list[KeptMessage], *, is_whole: bool, is_named: bool = False, inherited: tuple[int, ...] = ()
    ) -> None:
        self.prefill = "" if LABEL.fullmatch(f"{transcript.prefill.strip()} ") else transcript.prefill
        """Empty if it is scaffolding."""
        self.rewrites: list[Rewrite] = []
        self._transcript = transcript
        self._continue = partial(
            Continuation, compared=transcript.compared, is_whole=is_whole, is_named=is_named, keeps_history=transcript.keeps_history
        )
        self._latest = latest_notes(history)
        self._unconfirmed: list[int] = []
        self._confirmed: set[str] = set()
        self._scaffolding = self._known_scaffolding(transcript.messages, inherited)
        self.place = self._continue(scaffolding.strip(transcript.messages, self._scaffolding), history)
        """Where the transcript, without its scaffolding, continues the chat."""
        self._learn_scaffolding(transcript.messages)
        self._note_stripped_lines(transcript.messages)
        self._differences = Differences(self.place, transcript.instructions, self._scaffolding, self._confirmed)
        self.switches = self._differences.switches
        self.rewrites += self._differences.rewrites

    def notes(self) -> ClientNotes:
        """For the reply to this request."""
        unconfirmed = self._unconfirmed + self._differences.unconfirmed
        omitted = self._differences.omitted
        resends = bool(self.place.anchors) or self._latest.resends
        older = older_part.summarize(self.place.messages)
        if older and self._transcript.compared > ALIGNED_MESSAGES and (self._differences.unconfirmed or any(omitted.values())):
            older = older_part.UNSETTLED
        known = self._scaffolding[-SCAFFOLDING_LINES_MAX:]
        return ClientNotes(known, unconfirmed, omitted, resends, self._transcript.speaker, older, self._closing_keys())

    def purpose(self) -> Purpose:
        """What the request asks of the model. A reply that is mistaken for a task's is stored when it comes back."""
        place = self.place
        if place.messages[-1].role != ASSISTANT:
            return Purpose.TASK if self._follows_closing() else Purpose.REPLY
        closing = list(self._transcript.closing)
        if not closing and self._transcript.prefill:
            return Purpose.REPLY
        may_be_moved_speech = not closing and self._scaffolding != self._latest.scaffolding
        if may_be_moved_speech or not place.anchors:
            return Purpose.TASK
        usual = {key for kept in place.history for key in kept.notes.closing}
        purpose = closings.purpose_of(closing, usual.union(self._scaffolding))
        can_extend = not place.added and place.last is not None and not place.last.is_set_aside
        return Purpose.TASK if purpose is Purpose.EXTENSION and not can_extend else purpose

    def extended_text(self) -> str:
        """The part of the last reply that the client has kept, for `Purpose.EXTENSION`."""
        assert self.place.last is not None
        stored = self.place.last.text
        sent = self.place.messages[-1].text
        shown = next(text for text in (sent, without_label(sent), stored) if text in stored)
        versions = [str(one.content) for one in self.place.last.message.versions()]
        omits_opening_tag = any("</think>" in text and "<think>" not in text for text in versions)
        return shown.rstrip() + (" <think>" if omits_opening_tag else " ")  # or all before the closing tag would pass for reasoning

    def unquotable_ids(self, dropped: int = 0) -> set[str]:
        """The stored messages that this prompt must not recall: it has them, or the client has replaced or deleted them.

        The model will not see the first `dropped` messages of the transcript.
        """
        shown = {message_id for message_id, index in self._differences.shown.items() if index >= dropped}
        changed = [switch.kept for switch in self.switches] + [rewrite.kept for rewrite in self.rewrites]
        return shown | {kept.message.id for kept in self.place.abandoned + changed + self._differences.withheld}

    # -- principle 1

    def _newest_keys(self) -> list[int]:
        """Of the lines after the last reply, with their scaffolding."""
        messages = self._transcript.messages
        return [line_key(line) for message in messages[newest_start(messages) :] for line in message.lines]

    def _closing_keys(self) -> list[int]:
        if not self.place.messages or self.place.messages[-1].role == ASSISTANT:
            return self._latest.closing
        last_first = takewhile(lambda key: key in self._scaffolding, reversed(self._newest_keys()))
        keys = [*reversed(list(last_first)), *map(line_key, self._transcript.closing)]
        return keys[-closings.LINES_MAX :]

    def _follows_closing(self) -> bool:
        """Whether all new text comes after the instruction that has always followed the user's message, where a client puts its tasks."""
        if not self._latest.closing or len(self.place.added) != 1:
            return False
        leading = takewhile(lambda key: key in self._scaffolding, self._newest_keys())
        return bool(self.place.anchors) and self._latest.closing[-1] in leading

    # -- principle 3

    def _known_scaffolding(self, messages: list[SentMessage], inherited: tuple[int, ...]) -> list[int]:
        """A line that has stayed with its message after all is speech."""
        known = self._latest.scaffolding or list(inherited)
        if not (known and self._latest.unconfirmed):
            return known
        spoken = set()
        newest = newest_start(messages)
        for message in messages[max(newest - scaffolding.TURN_MESSAGES_MAX, 0) : newest]:
            unconfirmed = [line for line in message.lines if key_of(line, message.text) in self._latest.unconfirmed]
            if keys := set(map(line_key, unconfirmed)):
                spoken |= keys
                self._confirmed.add(scaffolding.without_lines(message.text, set(known) - keys))
        return [key for key in known if key not in spoken]

    def _learn_scaffolding(self, messages: list[SentMessage]) -> None:
        history = self.place.history
        moved = scaffolding.moved_lines(
            self.place.messages, history, self.place.matches, self._scaffolding, follows_end=not self.place.abandoned
        )
        contents = {place: scaffolding.without_lines(history[place].text, keys) for place, keys in moved.items()}
        contents |= {place: "" for place in moved if self.place.is_whole and scaffolding.is_before_greeting(history, place)}
        learned = {key for place, keys in moved.items() for key in keys if self._is_proven(key, place)}
        if (place := self._reply_with_dropped_prefill()) is not None:
            contents[place] = history[place].text.removeprefix(self.prefill).lstrip()
            learned.add(key_of(self.prefill))
        if contents:
            self.rewrites += [Rewrite(history[place], content) for place, content in contents.items()]
            history = [kept.with_content(contents[place]) if place in contents else kept for place, kept in enumerate(history)]
            self._scaffolding = [*self._scaffolding, *sorted(learned.difference(self._scaffolding))]
            self.place = self._continue(scaffolding.strip(messages, self._scaffolding, keep_original=True), history)
        if key_of(self.prefill) in self._scaffolding:
            self.prefill = ""

    def _is_proven(self, key: int, place: int) -> bool:
        """A line that first appears in the middle of a chat must move twice, since a user may move a paragraph once."""
        is_first_turn = not any(kept.is_generated for kept in self.place.history[:place])
        if is_first_turn or key in self._scaffolding or key in self._latest.unconfirmed:
            return True
        self._unconfirmed.append(key)
        return False

    def _reply_with_dropped_prefill(self) -> int | None:
        """The place of the previous reply, if it began with the same prefill, and has come back without it or not at all."""
        if not self.prefill.strip() or self.place.last is None:
            return None
        if self.place.anchors:
            place = self.place.anchors[-1].kept
            if self.prefill.strip() in self.place.messages[self.place.anchors[-1].sent].text:
                return None
        elif self.place.last is self.place.history[-1] and self.place.last.is_generated:
            place = len(self.place.history) - 1
        else:
            return None
        stored = self.place.history[place].text
        return place if stored.startswith(self.prefill) and stored != self.prefill else None

    def _note_stripped_lines(self, messages: list[SentMessage]) -> None:
        """A user may also move a paragraph into a new message. The first turn shows nothing, since a deep note stays there a while."""
        if not self.place.anchors:
            return
        known = set(self._scaffolding)
        for message in messages[newest_start(messages) :]:
            stripped = [line for line in message.lines if line_key(line) in known]
            if len(stripped) < len(message.lines):
                self._unconfirmed += [key_of(line, message.text) for line in stripped[:MOVED_LINES_MAX]]
