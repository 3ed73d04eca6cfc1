"""Finds where a transcript continues a stored chat, and whether it is that chat at all: principles 1 and 2 of `alignment.py`."""

from typing import Final

from agent.chat.transcripts import joined_messages, matching, older_part, roles
from agent.chat.transcripts.matching import Match
from agent.chat.transcripts.messages import ASSISTANT, USER, ClientNotes, KeptMessage, SentMessage, latest_notes, newest_start

CONVINCING_MATCHES: Final = 3
SHARED_OPENING_MAX: Final = 24
"""More common messages than this are no preset's opening."""
EDITED_DEPTH_MAX: Final = 4
"""A user who goes back by more messages than this may have branched the chat."""
STRONG_SHARE: Final = 0.9
BEFORE_START: Final = Match(-1, -1)


class Continuation:
    """`history` is the end of the chat's selected branch, and `is_whole` whether it begins with the first message.

    `is_named` means that a header has chosen the chat, and `keeps_history` that the client never loses the chat's messages.
    Only the latest `compared` messages are matched.
    """

    def __init__(
        self, messages: list[SentMessage], history: list[KeptMessage], compared: int, *, is_whole: bool, is_named: bool, keeps_history: bool
    ) -> None:
        messages = joined_messages.separate(messages, max(len(messages) - compared, 0), history)
        messages = self.messages = roles.with_stored_roles(messages, max(len(messages) - compared, 0), history)
        self.history = history
        self.is_whole = is_whole
        self.is_named = is_named
        self._keeps_history = keeps_history
        self.latest = latest_notes(history)
        """The notes of the chat's last reply."""
        self.newest = newest_start(messages)
        self.start = max(self.newest - compared, 0)
        self.matches = matching.match(messages, self.start, self.newest, self.history)
        self.anchors = [match for match in self.matches if self.history[match.kept].is_generated]
        self.previous = self.history[self.anchors[-1].kept].notes if self.anchors else ClientNotes()
        """The notes of the reply that the request follows."""
        is_appended = self.is_named and not self.anchors and not self._restarts_named_chat()
        if not is_appended:
            self._match_repeated_request()
        end = self.matches[-1] if self.matches else BEFORE_START
        self.added = messages[end.sent + 1 :]
        if is_appended:
            stored = {kept.identity for kept in self.history}
            self.added = [sent for sent in self.added[:-1] if sent.identity not in stored] + self.added[-1:]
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
            if index < len(self.messages) and kept.has(self.messages[index]):
                self.matches.append(Match(index, place, 1.0, len(kept.identity.text)))
                index += 1
            elif not kept.is_set_aside:
                return

    def _restarts_named_chat(self) -> bool:
        """Whether a request without any generated reply goes back in its chat. A bot that sends only the newest message does not."""
        place = self.matches[-1].kept + 1 if self.matches else 0
        index = self.matches[-1].sent + 1 if self.matches else 0
        resent = {sent.identity for sent in self.messages[index : index + 1]}
        later = [kept for kept in self.history[place:] if not kept.is_set_aside or kept.identity in resent]
        if not later or index == len(self.messages):
            return bool(self.matches)
        if not any(kept.is_generated for kept in later) and any(match.is_distinctive for match in self.matches):
            return True
        if not (self.matches or self.is_whole):
            return False
        sent = self.messages[index]
        is_only_turn = sum(kept.is_generated for kept in later) <= 1
        if later[0].has(sent):
            return is_only_turn or self.latest.resends
        if self._keeps_history and is_only_turn and sent.wording.is_excerpt_of(later[0].wording):  # a task about it came first
            return True
        if sent.role == ASSISTANT and is_only_turn and any(self.history[match.kept].role == USER for match in self.matches):
            return True
        starts_alike = bool(self.matches) and self.matches[-1].share >= STRONG_SHARE and len(self.messages) - index <= CONVINCING_MATCHES
        return self.latest.resends and (self._keeps_history or starts_alike or sent.wording.resembles(later[0].wording))

    def is_same_chat(self) -> bool:
        """Different chats share greetings and examples, so it takes a generated reply to justify abandoning the user's messages."""
        if not self.matches:
            return False
        unmatched = self.matches[-1].sent + 1 - self.start - len(self.matches)
        abandons_speech = any(kept.role == USER for kept in self.abandoned)
        if any(anchor.share >= STRONG_SHARE for anchor in self.anchors):
            if len(self.matches) >= min(unmatched, CONVINCING_MATCHES):
                return True
            return not abandons_speech and any(anchor.is_distinctive for anchor in self.anchors)
        if abandons_speech:
            return len(self.matches) > SHARED_OPENING_MAX and self._abandons_adopted_turn()
        strong = [match for match in self.matches if match.share >= STRONG_SHARE or match in self.anchors]
        if self.is_whole and self._has_all_questions(strong):
            return True
        is_last_turn = self.matches[-1].kept >= len(self.history) - 2
        return len(strong) >= CONVINCING_MATCHES or (is_last_turn and bool(strong) and strong[-1].is_distinctive)

    def is_certain(self) -> bool:
        """Whether no other chat can fit better: this one ends with the transcript's last reply, and has more of it than chance gives."""
        is_distinctive = any(anchor.is_distinctive for anchor in self.anchors[-1:])
        has_enough = len(self.anchors) > 1 or is_distinctive
        return has_enough and self.has_last_reply and not self.abandoned and self.is_same_chat()

    def _abandons_adopted_turn(self) -> bool:
        """Chats with the same examples part at the greeting or the first message. An edit in a chat from elsewhere parts earlier."""
        first_reply = next((index for index, kept in enumerate(self.abandoned) if kept.is_generated), len(self.abandoned))
        sides = [kept.role for kept in self.abandoned[:first_reply]]
        return USER in sides and ASSISTANT in sides[sides.index(USER) :]

    def _has_all_questions(self, matches: list[Match]) -> bool:
        """Whether the chat has had one turn at most, and the transcript repeats it."""
        turns = sum(kept.is_generated for kept in self.history)
        end = len(self.history) - turns
        is_repeated = any(self.history[match.kept].role == USER and match.kept >= end - 2 for match in matches)
        return turns <= 1 and is_repeated

    def fit(self) -> tuple[float, int]:
        """Greater for the more likely chat."""
        return sum(matching.weight(match, self.history) for match in self.matches), -len(self.abandoned)

    def has_older_change(self) -> bool:
        """Whether messages that have not been compared differ from those of the previous request."""
        is_cut = bool(self.start) or not self.is_whole
        return is_cut and bool(self.anchors) and older_part.has_changed(self.messages[: self.anchors[-1].sent], self.previous.older)

    @property
    def is_far_back(self) -> bool:
        return len(self.abandoned) > EDITED_DEPTH_MAX and self.last is not None

    def may_keep_original(self) -> bool:
        """Whether the client may still have the abandoned messages, as another chat. A header or a corrected message shows an edit."""
        if self.is_named or not self.is_far_back:
            return False
        replaced = self.abandoned[0]
        return not any(sent.wording.resembles(replaced.wording) for sent in self.added[:1])

    @property
    def has_last_reply(self) -> bool:
        """Whether the transcript's last reply is on the selected branch."""
        return any(match.sent == self.newest - 1 and match.share >= STRONG_SHARE for match in self.matches)
