"""Finds where a transcript continues a stored chat."""

from functools import cached_property
from itertools import dropwhile, takewhile
from typing import Final

from agent.roleplay.chat.conversations import forgetting
from agent.roleplay.chat.transcripts import joined_messages, matching, older_part, roles
from agent.roleplay.chat.transcripts.matching import Match
from agent.roleplay.chat.transcripts.messages import (
    ASSISTANT,
    USER,
    ClientNotes,
    KeptMessage,
    SentMessage,
    deleted_traces_in,
    latest_notes,
    newest_start,
)
from agent.roleplay.chat.transcripts.wording import STOCK_LETTERS_MAX

CONVINCING_MATCHES: Final = 3
EDITED_DEPTH_MAX: Final = 4
"""A user who goes back by more messages than this may have branched the chat."""
RESTARTS_MAX: Final = 3
"""More lone messages than this are a bot's, and no edits of the first message."""
STRONG_SHARE: Final = 0.9
BEFORE_START: Final = Match(-1, -1)


def is_from_other_device(messages: list[KeptMessage], device: int) -> bool:
    """Tell whether another device wrote one of these turns, which this one may never have seen."""
    return bool(device) and any(kept.notes.device not in (0, device) for kept in messages)


def _is_note(kept: KeptMessage) -> bool:
    return kept.role == ASSISTANT and kept.is_set_aside and not kept.is_generated


class Continuation:
    """`history` is the end of the chat's selected branch, and `is_whole` whether it begins with the first message.

    `is_named` means that a header has chosen the chat, and `keeps_history` that the client never loses the chat's messages.
    Only the latest `compared` messages are matched.
    """

    def __init__(
        self, messages: list[SentMessage], history: list[KeptMessage], compared: int, *, is_whole: bool, is_named: bool, keeps_history: bool
    ) -> None:
        messages = joined_messages.rejoin(messages, history)
        messages = joined_messages.separate(messages, max(len(messages) - compared, 0), history)
        messages = self.messages = roles.with_stored_roles(messages, max(len(messages) - compared, 0), history)
        self.newest = newest_start(messages)
        self.history = [kept.with_resent_text(messages, self.newest, history) for kept in history]
        self.is_whole = is_whole
        self.is_named = is_named
        self._keeps_history = keeps_history
        self.latest = latest_notes(history)
        """The notes of the chat's last reply."""
        self.start = max(self.newest - compared, 0)
        self.matches = matching.match(messages, self.start, self.newest, self.history)
        has_question = any(sent.role == USER for sent in messages[: self.newest])
        if is_named and self.latest.appended and not has_question:  # a bot may say an old reply again
            old_replies = {place for place, kept in enumerate(history[:-1]) if kept.is_generated}
            self.matches = [match for match in self.matches if match.kept not in old_replies]
        self.anchors = [match for match in self.matches if self.history[match.kept].is_generated]
        self.previous = self.history[self.anchors[-1].kept].notes if self.anchors else ClientNotes()
        """The notes of the reply that the request follows."""
        self.is_appended = is_named and bool(history) and not self.anchors and not self._repeats_start()
        if self._replaces_start():
            self.matches = [match for match in self.matches if match.sent == match.kept]
        elif not self.is_appended:
            self._match_repeated_request()
        end = self.matches[-1] if self.matches else BEFORE_START
        self.added = messages[end.sent + 1 :]
        if self.is_appended:
            end = Match(end.sent, len(self.history) - 1)
        self.last = self.history[end.kept] if end.kept >= 0 else None
        """The stored message that `added` follows."""
        self.abandoned = [kept for kept in self.history[end.kept + 1 :] if not kept.is_set_aside]
        """The stored messages after `last`, which the client no longer shows."""

    def _match_repeated_request(self) -> None:
        """Extends the matches over the newest messages, as far as they are the ones that were stored next."""
        if not (self.matches or self.is_whole):
            return
        end = self.matches[-1] if self.matches else BEFORE_START
        index = end.sent + 1
        for place in range(end.kept + 1, len(self.history)):
            kept = self.history[place]
            while index < self.newest and self._is_deleted_before(self.messages[index], kept):
                index += 1
            if index < len(self.messages) and kept.has(self.messages[index]):
                self.matches.append(matching.exact(self.messages, index, place))
                index += 1
            elif not kept.is_set_aside:
                return

    def _is_deleted_before(self, sent: SentMessage, kept: KeptMessage) -> bool:
        return not kept.has(sent) and self.was_deleted(sent)

    def was_deleted(self, sent: SentMessage) -> bool:
        """Tell whether a backend has deleted this message, which the client still has."""
        return forgetting.is_copy(sent.traced_text, self._deleted_traces, exactly=True)

    @cached_property
    def _deleted_traces(self) -> list[forgetting.Trace]:
        return deleted_traces_in(self.history)

    def _repeats_start(self) -> bool:
        """Tell whether a request without any generated reply goes back in its named chat."""
        end = self.matches[-1] if self.matches else BEFORE_START
        rest = self.messages[end.sent + 1 :]
        later = list(dropwhile(_is_note, self.history[end.kept + 1 :]))
        turns = sum(kept.role == ASSISTANT for kept in later)
        if not (self.matches or self.is_whole):
            return False
        if not rest or (not turns and any(match.is_distinctive for match in self.matches)):
            return True
        starts_alike = bool(self.matches) and end.share >= STRONG_SHARE and not self._is_windowed()
        if self.latest.resends and (self._keeps_history or (starts_alike and len(rest) <= CONVINCING_MATCHES)):
            return True
        if rest[0].role == ASSISTANT:  # the only reply has been rewritten
            return turns <= 1 and any(self.history[match.kept].role == USER for match in self.matches)
        if self._keeps_history and turns == 1 and rest[0].wording.is_excerpt_of(later[0].wording):
            return True  # a task about the message came first
        asked = list(takewhile(lambda kept: kept.role != ASSISTANT, later))
        asked = [kept for kept in asked if not kept.is_set_aside or any(map(kept.has, rest))]
        is_repeated = len(asked) == len(rest) and all(map(KeptMessage.has, asked, rest, strict=False))
        return is_repeated and (turns <= 1 or self.latest.resends)

    @property
    def starts_again(self) -> bool:
        """Whether a client that resends its named chat has sent no earlier turn."""
        has_question = any(sent.role == USER for sent in self.messages[: self.newest])
        return self.is_named and self.latest.resends and not (has_question or self.anchors)

    @property
    def follows_lone_message(self) -> bool:
        """Whether the transcript starts with a message that was appended on its own."""
        return self.is_named and len(self.anchors) == 1 and self.previous.appended and self.anchors[0].sent > 0

    def _replaces_start(self) -> bool:
        """Tell whether that message has proved to be an edit of the first, and no bot's next one."""
        if not (self.follows_lone_message and self.is_whole and self._can_branch_at_start()):
            return False
        lone = [place for place, kept in enumerate(self.history) if kept.notes.appended]
        is_cut = any(kept.role == USER and kept.speech for kept in self.history[: self.matches[0].kept][-1:])
        return len(lone) <= RESTARTS_MAX and not is_cut and not self._is_windowed(lone[0])

    def _can_branch_at_start(self) -> bool:
        """Tell whether a new start has a message to follow or replace, which may have been removed."""
        if any(match.sent == match.kept for match in self.matches):
            return True
        first_role = next((kept.role for kept in self.history if not kept.is_set_aside), None)
        return first_role == self.messages[0].role

    def _is_windowed(self, end: int | None = None) -> bool:
        """Tell whether the last request before `end` had fewer messages than the chat."""
        shown = [kept for kept in self.history[:end] if not kept.is_set_aside]
        replies = [place for place, kept in enumerate(shown) if kept.is_generated]
        return bool(replies) and 0 < shown[replies[-1]].notes.length < replies[-1]

    def has_usual_start(self) -> bool:
        """Tell whether the transcript starts with the chat, or is as long as the client's window."""
        if self.is_whole and all(kept.is_set_aside for kept in self.history[: self.matches[0].kept]):
            return True
        may_be_greeting = self.newest == 1 and not self.matches[0].is_distinctive
        is_window = self._is_windowed() or not may_be_greeting or (self.latest.resends and not self.abandoned)
        return is_window and len(self.messages) >= self.latest.length

    def is_expected(self) -> bool:
        """Tell whether the transcript is simply this chat's next request."""
        is_at_end = self.has_last_reply and bool(self.anchors) and not self.abandoned
        return is_at_end and len(self.matches) >= self.newest - self.start and self.has_usual_start()

    def is_certain(self) -> bool:
        """Tell whether no other chat can fit better."""
        if self.is_expected():
            return self.anchors[-1].is_distinctive or len(self.anchors) > 1
        long_replies = sum(anchor.letters > STOCK_LETTERS_MAX for anchor in self.anchors)
        return long_replies > 1 and self.has_last_reply and not self.abandoned

    def fit(self) -> tuple[float, int]:
        """Greater for the more likely chat."""
        return sum(matching.weight(match, self.history) for match in self.matches), -len(self.abandoned)

    def has_older_change(self) -> bool:
        """Whether messages that have not been compared differ from those of the previous request."""
        is_cut = bool(self.start) or not self.is_whole
        if not (is_cut and self.anchors):
            return False
        return bool(self.previous.removed) or older_part.has_changed(self.messages[: self.anchors[-1].sent], self.previous.older)

    @property
    def is_far_back(self) -> bool:
        return len(self.abandoned) > EDITED_DEPTH_MAX and self.last is not None

    def may_keep_original(self, device: int = 0) -> bool:
        """Whether the client may still have the abandoned messages, as another chat. A header or a corrected message shows an edit."""
        if self.added and self.last is not None and is_from_other_device(self.abandoned, device):
            return True
        if self.is_named or not self.is_far_back:
            return False
        replaced = self.abandoned[0]
        return not any(sent.wording.resembles(replaced.wording) for sent in self.added[:1])

    @property
    def has_last_reply(self) -> bool:
        """Whether the transcript's last reply is on the selected branch."""
        return any(match.sent == self.newest - 1 and match.share >= STRONG_SHARE for match in self.matches)
