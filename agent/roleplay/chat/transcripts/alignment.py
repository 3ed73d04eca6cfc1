"""Compares a transcript with a stored chat, and plans the changes that store what was said.

1. **Only the client changes history.** New messages are stored as they were sent. A stored one
   is hidden when a later request shows it changed or gone, and keeps its text (`differences.py`).
2. **A guess only decides what recall quotes** (`scaffolding.py`, `conversations/quoting.py`).
3. **A chat without a name continues only on distinctive evidence** (`same_chat.py`).
4. **A caller that names its chat is trusted**: no message of its counts as a background call.
"""

from functools import partial
from itertools import dropwhile, takewhile
from typing import Final

from msgspec.structs import replace

from agent.roleplay.chat.conversations.payloads import text_of
from agent.roleplay.chat.personas.context_model import ALIGNED_MESSAGES
from agent.roleplay.chat.transcripts import closings, concurrent_turns, matching, older_part, scaffolding
from agent.roleplay.chat.transcripts.closings import Purpose
from agent.roleplay.chat.transcripts.continuation import Continuation
from agent.roleplay.chat.transcripts.differences import Differences, Rewrite
from agent.roleplay.chat.transcripts.messages import ASSISTANT, ClientNotes, KeptMessage, SentMessage, latest_notes, newest_start
from agent.roleplay.chat.transcripts.prompts import Prompt
from agent.roleplay.chat.transcripts.wording import LABEL, key_of, line_key, without_label

SCAFFOLDING_LINES_MAX: Final = 200


def _with_opening(transcript: Prompt, history: list[KeptMessage]) -> list[SentMessage]:
    """Return the chat's messages. A stored reply is no example, and examples precede a greeting."""
    opening = transcript.opening
    messages = transcript.messages
    if not history:
        roles = {sent.role for sent in messages[: newest_start(messages)]}
        return messages if roles == {ASSISTANT} else [replace(sent, is_quoted=False) for sent in opening] + messages
    matches = matching.match(opening, 0, len(opening), history)
    return opening + messages if any(history[match.kept].speech for match in matches) else messages


class Alignment:
    """The arguments are those of `Continuation`. `inherited` is the scaffolding that other chats or branches have revealed."""

    def __init__(
        self, transcript: Prompt, history: list[KeptMessage], *, is_whole: bool, is_named: bool = False, inherited: tuple[int, ...] = ()
    ) -> None:
        self.prefill = "" if LABEL.fullmatch(f"{transcript.prefill.strip()} ") else transcript.prefill
        """Empty if it is scaffolding."""
        self._guesses: list[Rewrite] = []
        self._transcript = transcript
        self._continue = partial(
            Continuation, compared=transcript.compared, is_whole=is_whole, is_named=is_named, keeps_history=transcript.keeps_history
        )
        self._latest = latest_notes(history)
        self._messages = _with_opening(transcript, history)
        self.scaffolding = self._known_scaffolding(history, inherited)
        self.place = self._place_in(history)
        """Where the transcript, without its scaffolding, continues the chat."""
        self._learn_scaffolding()
        self._differences = Differences(self.place, "\n".join(transcript.instructions), self.scaffolding)
        self.switches = self._differences.switches
        self.ignored = self._differences.ignored
        rewrites = {one.kept.message.id: one for one in self._guesses + self._differences.rewrites}
        self.rewrites = list(rewrites.values())

    def notes(self) -> ClientNotes:
        """For the reply to this request."""
        unconfirmed = self._differences.unconfirmed
        omitted = self._differences.omitted
        older = older_part.summarize(self.place.messages)
        if older and self._transcript.compared > ALIGNED_MESSAGES and (unconfirmed or any(omitted.values())):
            older = older_part.UNSETTLED
        return ClientNotes(
            scaffolding=self.scaffolding[-SCAFFOLDING_LINES_MAX:],
            unconfirmed=unconfirmed,
            omitted=omitted,
            resends=bool(self.place.anchors) or self._latest.resends,
            speaker=self._transcript.speaker,
            older=older,
            closing=self._closing_keys(),
            length=len(self.place.messages),
            follows=concurrent_turns.followed_reply(self.place),
            appended=self.place.is_appended,
        )

    def purpose(self) -> Purpose:
        """What the request asks of the model. A reply that is mistaken for a task's is stored when it comes back."""
        place = self.place
        if place.messages[-1].role != ASSISTANT:
            return Purpose.TASK if self._follows_closing() else Purpose.REPLY
        closing = self._transcript.closing
        if not closing and self._transcript.prefill:
            return Purpose.REPLY
        if not place.anchors:
            return Purpose.TASK
        usual = {key for kept in place.history for key in kept.notes.closing}
        purpose = closings.purpose_of(closing, usual.union(self.scaffolding))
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

    def _newest_keys(self) -> list[int]:
        """Of the lines after the last reply, with their scaffolding."""
        messages = self._transcript.messages
        return [line_key(line) for message in messages[newest_start(messages) :] for line in message.lines]

    def _closing_keys(self) -> list[int]:
        if not self.place.messages or self.place.messages[-1].role == ASSISTANT:
            return self._latest.closing
        last_first = takewhile(lambda key: key in self.scaffolding, reversed(self._newest_keys()))
        keys = [*reversed(list(last_first)), *map(line_key, self._transcript.closing)]
        return keys[-closings.LINES_MAX :]

    def _follows_closing(self) -> bool:
        """Whether all new text comes after the instruction that has always followed the user's message, where a client puts its tasks."""
        if not self._latest.closing or sum(sent.is_quoted for sent in self.place.added) != 1 or self.place.is_named:
            return False
        leading = takewhile(lambda key: key in self.scaffolding, self._newest_keys())
        has_moved = any(kept.content != text_of(kept.payload) for kept in self.place.history if kept.payload)
        return has_moved and bool(self.place.anchors) and self._latest.closing[-1] in leading

    def _place_in(self, history: list[KeptMessage]) -> Continuation:
        has_nudge = any(map(closings.NUDGE.match, self._transcript.closing))
        messages = scaffolding.strip(self._messages, self.scaffolding, history, has_nudge=has_nudge)
        return self._continue(messages, history)

    def _known_scaffolding(self, history: list[KeptMessage], inherited: tuple[int, ...]) -> list[int]:
        """Return the suspected lines, without those that have stayed beside a reply after all."""
        released = [key for key in self._latest.removed if self._latest.resends and key in self._latest.closing]
        known = list(dict.fromkeys([*inherited, *released, *self._latest.scaffolding]))
        resent = self._messages[: newest_start(self._messages)] if known else []
        spoken: set[int] = set()
        stored = dropwhile(lambda sent: history and not history[-1].shows(sent), reversed(resent))
        for sent, kept in zip(stored, reversed(history[1:]), strict=False):  # a deep note waits at the start
            if sent.content != kept.content:
                break
            spoken |= sent.line_keys
        return [key for key in known if key not in spoken]

    def _learn_scaffolding(self) -> None:
        """Stop quoting the lines that have moved. Their messages keep their content."""
        history = list(self.place.history)
        moved = scaffolding.moved_lines(self.place.messages, history, self.place.matches, self.scaffolding)
        speeches = {place: scaffolding.without_lines(history[place].text, keys) for place, keys in moved.items()}
        speeches |= {place: "" for place in moved if self.place.is_whole and scaffolding.is_before_greeting(history, place)}
        learned = {key for keys in moved.values() for key in keys}
        if (place := self._reply_with_dropped_prefill()) is not None:
            speeches[place] = history[place].text.removeprefix(self.prefill).lstrip()
            learned.add(key_of(self.prefill))
        for place, speech in speeches.items():
            self._guesses.append(Rewrite(history[place], history[place].content, speech))
            history[place] = history[place].with_speech(speech)
        if speeches:
            self.scaffolding = [*self.scaffolding, *sorted(learned.difference(self.scaffolding))]
            self.place = self._place_in(history)
        if key_of(self.prefill) in self.scaffolding:
            self.prefill = ""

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
