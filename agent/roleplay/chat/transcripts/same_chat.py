"""Decides whether a transcript without a chat name has distinctive evidence of continuing a stored chat.

Chats share greetings and short lines. These suffice only if the client sends what was expected, or goes back in the chat that the user
has just written in, which `is_current`. Each rule returns True or False to decide, or None to leave that to the next.
"""

from itertools import pairwise
from typing import Final

from agent.roleplay.chat.transcripts.continuation import CONVINCING_MATCHES, STRONG_SHARE, Continuation
from agent.roleplay.chat.transcripts.matching import Match
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER
from agent.roleplay.chat.transcripts.wording import STOCK_LETTERS_MAX

SHARED_OPENING_MAX: Final = 24
"""More common messages than this are no preset's opening."""


def is_same_chat(place: Continuation, *, is_current: bool = True) -> bool:
    if not place.matches:
        return False
    evidence = _Evidence(place, is_current)
    verdicts = (rule(evidence) for rule in RULES)
    return next(verdict for verdict in verdicts if verdict is not None)


def _conflicts(place: Continuation) -> int:
    """Count the resent messages that stand where the chat has other ones."""
    bounds = [Match(place.start - 1, -1), *place.matches, Match(place.newest, len(place.history))]
    conflicts = 0
    for before, after in pairwise(bounds):
        stored = sum(not kept.is_set_aside for kept in place.history[before.kept + 1 : after.kept])
        conflicts += max(min(after.sent - before.sent - 1, stored), 0)
    return conflicts


class _Evidence:
    def __init__(self, place: Continuation, is_current: bool) -> None:
        self.place = place
        self.is_current = is_current
        self.matches = place.matches
        self.strong = [match for match in place.matches if match.share >= STRONG_SHARE]
        self.replies = [anchor for anchor in place.anchors if anchor.share >= STRONG_SHARE]
        self.long_replies = sum(reply.letters > STOCK_LETTERS_MAX for reply in self.replies)
        self.goes_back = any(kept.role == USER for kept in place.abandoned)
        self.is_distinctive = any(match.is_distinctive for match in self.strong + place.anchors)
        self.conflicts = _conflicts(place)

    def is_next_request(self) -> bool | None:
        return True if self.place.is_expected() else None

    def shares_long_replies(self) -> bool | None:
        goes_on = self.long_replies and self.place.has_last_reply and not self.goes_back
        return True if self.long_replies > 1 or goes_on else None

    def extends_whole_chat(self) -> bool | None:
        """The turns after the stored ones are missing, as after an outage."""
        unchanged = sum(match.share == 1 and match.sent == match.kept for match in self.matches)
        has_all = self.place.is_whole and unchanged == len(self.place.history)
        return True if self.is_current and self.replies and has_all else None

    def parts_before_any_reply(self) -> bool | None:
        """Chats with the same examples part at the greeting or the first message. An edit in a chat from elsewhere parts earlier."""
        if self.replies or not self.goes_back:
            return None
        abandoned = self.place.abandoned
        first_reply = next((index for index, kept in enumerate(abandoned) if kept.is_generated), len(abandoned))
        sides = [kept.role for kept in abandoned[:first_reply]]
        abandons_adopted_turn = USER in sides and ASSISTANT in sides[sides.index(USER) :]
        return len(self.matches) > SHARED_OPENING_MAX and abandons_adopted_turn

    def repeats_only_turn(self) -> bool | None:
        """The chat has had one turn at most, and the transcript repeats it, and not just its "Hi"."""
        place = self.place
        turns = sum(kept.is_generated for kept in place.history)
        end = len(place.history) - turns
        is_repeated = any(place.history[match.kept].role == USER and match.kept >= end - 2 for match in self.matches)
        says_more = turns and place.added and place.added[0].role == USER and not self.matches[-1].is_distinctive
        if self.replies or not place.is_whole or turns > 1 or not is_repeated or says_more or self.conflicts > 1:
            return None
        return self.is_current or (self.is_distinctive and (bool(place.added) or not place.abandoned))

    def shares_only_greeting(self) -> bool | None:
        place = self.place
        if 1 not in (len(self.matches), place.newest) or place.has_usual_start():
            return None
        is_last_reply = place.newest == 1 and place.history[-1].shows(place.messages[0])
        return self.is_current and is_last_reply and place.latest.resends

    def goes_back_after_unknown_start(self) -> bool | None:
        tolerated = len(self.matches) if len(self.matches) > 1 or self.long_replies else 0
        has_unknown_start = self.matches[0].sent - self.place.start > tolerated
        return False if self.goes_back and has_unknown_start and len(self.strong) < CONVINCING_MATCHES else None

    def has_reply_in_place(self) -> bool | None:
        is_in_place = any(one.is_distinctive and one.sent == one.kept for one in self.replies)
        return True if self.place.is_whole and is_in_place and len(self.matches) >= self.conflicts else None

    def mostly_conflicts(self) -> bool | None:
        """Long chats share lines by chance, so only a run of the latest messages counts."""
        if self.conflicts <= 1 or len(self.matches) >= 2 * self.conflicts:
            return None
        latest = [match for match in self.strong if match.sent >= self.place.newest - CONVINCING_MATCHES]
        return len(latest) >= CONVINCING_MATCHES and len({one.kept - one.sent for one in latest}) == 1

    def shares_enough(self) -> bool:
        is_plain = bool(self.replies) and not self.conflicts and self.place.has_last_reply
        return self.is_distinctive or len(self.strong) >= CONVINCING_MATCHES + self.conflicts or (self.is_current and is_plain)


RULES: Final = (
    _Evidence.is_next_request,
    _Evidence.shares_long_replies,
    _Evidence.extends_whole_chat,
    _Evidence.parts_before_any_reply,
    _Evidence.repeats_only_turn,
    _Evidence.shares_only_greeting,
    _Evidence.goes_back_after_unknown_start,
    _Evidence.has_reply_in_place,
    _Evidence.mostly_conflicts,
    _Evidence.shares_enough,
)
