"""Compares a transcript with a stored chat, and plans the changes that store what was said.

A transcript is a prompt, not a record: clients add instructions and examples, and drop, trim and summarize messages. These principles
take the place of a rule for each client.

1. **The newest message is always stored.** What follows the last reply is compared only with what follows that reply in the stored chat.
   If it is the same, the user wants another reply. Otherwise it is new.
2. **Generated replies are the anchors.** No client can make one up, so one that comes back, even trimmed or labelled, names the chat
   and the place in it. Greetings and examples do not, since many chats share them.
3. **Speech comes back in its place, and scaffolding moves.** The next request therefore confirms a turn. A line that has moved is removed
   from the stored message, and from later messages when they arrive. See `scaffolding.py`.
4. **Stored speech changes only on positive evidence.** A shorter copy of a reply, a summary or a missing start is none. When two readings
   remain, both texts are kept. See `revisions.py` and `omissions.py`.
5. **Nothing is destroyed.** An edit becomes a version or a branch. A message that is narrowed or set aside keeps its text in its payload,
   which search and recall do not read.
"""

from typing import Final, NamedTuple

from agent.chat.conversations import branches
from agent.chat.search.context_model import ALIGNED_MESSAGES
from agent.chat.transcripts import joined_messages, matching, older_part, omissions, revisions, scaffolding
from agent.chat.transcripts.matching import Match
from agent.chat.transcripts.messages import ASSISTANT, USER, ClientNotes, KeptMessage, SentMessage, latest_notes, newest_start
from agent.chat.transcripts.omissions import Stretch
from agent.chat.transcripts.revisions import Revision
from agent.chat.transcripts.wording import key_of

CONVINCING_MATCHES: Final = 3
SHARED_OPENING_MAX: Final = 24
"""More common messages than this are no preset's opening."""
STRONG_SHARE: Final = 0.9
SCAFFOLDING_LINES_MAX: Final = 200
MOVED_LINES_MAX: Final = 8
SHOWN_SHARE: Final = 0.8
"""A message need not be recalled if the prompt has this much of it."""
_BEFORE_START: Final = Match(-1, -1)


class Transcript(NamedTuple):
    messages: list[SentMessage]
    prefill: str = ""
    """The start of the reply, which the model continues."""
    compared: int = ALIGNED_MESSAGES
    """How many of the latest messages are compared with the stored chat."""
    speaker: str = ""
    """The persona's label, if the messages were unfolded from one."""


class Switch(NamedTuple):
    """Selects another version of a message: the stored one with this ID, or else a new one with the client's text."""

    kept: KeptMessage
    sent: SentMessage
    version: str | None


class Rewrite(NamedTuple):
    """Replaces a message's content in place. Empty content sets it aside."""

    kept: KeptMessage
    content: str
    is_deletion: bool = False


class Alignment:
    """`history` is the end of the chat's selected branch, and `is_whole` whether it begins with the first message.

    `is_named` means that a header has chosen the chat. `inherited` is the scaffolding that the user's other chats have revealed.
    """

    def __init__(
        self, transcript: Transcript, history: list[KeptMessage], *, is_whole: bool, is_named: bool = False, inherited: tuple[int, ...] = ()
    ) -> None:
        self.history = history
        self.prefill = transcript.prefill
        """Empty if it is scaffolding."""
        self.switches: list[Switch] = []
        self.rewrites: list[Rewrite] = []
        self._is_whole = is_whole
        self._is_named = is_named
        self._compared = transcript.compared
        self._speaker = transcript.speaker
        self._unconfirmed: list[int] = []
        self._omitted: dict[str, int] = {}
        self._latest = latest_notes(history)
        self._scaffolding = self._known_scaffolding(transcript.messages, inherited)
        self._match(scaffolding.strip(transcript.messages, self._scaffolding))
        self._learn_scaffolding(transcript.messages)
        self._note_stripped_lines(transcript.messages)
        self._explain_differences()

    # -- principles 1 and 2

    def _match(self, messages: list[SentMessage]) -> None:
        messages = self.messages = joined_messages.separate(messages, max(len(messages) - self._compared, 0), self.history)
        """The transcript without scaffolding."""
        self._newest = newest_start(messages)
        self._start = max(self._newest - self._compared, 0)
        self.matches = matching.match(messages, self._start, self._newest, self.history)
        self._anchors = [match for match in self.matches if self.history[match.kept].is_generated]
        self._previous = self.history[self._anchors[-1].kept].notes if self._anchors else ClientNotes()
        is_appended = self._is_named and not self._anchors and not self._restarts_named_chat()
        if not is_appended:
            self._match_repeated_request()
        end = self.matches[-1] if self.matches else _BEFORE_START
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
        if not (self.matches or self._is_whole):
            return
        end = self.matches[-1] if self.matches else _BEFORE_START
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
        later = [kept for kept in self.history[place:] if not kept.is_set_aside]
        index = self.matches[-1].sent + 1 if self.matches else 0
        if not later or index == len(self.messages):
            return bool(self.matches)
        if not any(kept.is_generated for kept in later) and any(match.is_distinctive for match in self.matches):
            return True
        if not (self.matches or self._is_whole):
            return False
        sent = self.messages[index]
        is_only_turn = sum(kept.is_generated for kept in later) <= 1
        if later[0].has(sent):
            return is_only_turn or self._latest.resends
        if sent.role == ASSISTANT and is_only_turn and any(self.history[match.kept].role == USER for match in self.matches):
            return True
        starts_alike = bool(self.matches) and self.matches[-1].share >= STRONG_SHARE and len(self.messages) - index <= CONVINCING_MATCHES
        return self._latest.resends and (starts_alike or sent.wording.resembles(later[0].wording))

    def is_same_chat(self) -> bool:
        """Different chats share greetings and examples, so it takes a generated reply to justify abandoning the user's messages."""
        if not self.matches:
            return False
        unmatched = self.matches[-1].sent + 1 - self._start - len(self.matches)
        abandons_speech = any(kept.role == USER for kept in self.abandoned)
        if any(anchor.share >= STRONG_SHARE for anchor in self._anchors):
            if len(self.matches) >= min(unmatched, CONVINCING_MATCHES):
                return True
            return not abandons_speech and any(anchor.is_distinctive for anchor in self._anchors)
        if abandons_speech:
            return len(self.matches) > SHARED_OPENING_MAX and self._abandons_adopted_turn()
        strong = [match for match in self.matches if match.share >= STRONG_SHARE or match in self._anchors]
        if self._is_whole and self._has_all_questions(strong):
            return True
        is_last_turn = self.matches[-1].kept >= len(self.history) - 2
        return len(strong) >= CONVINCING_MATCHES or (is_last_turn and bool(strong) and strong[-1].is_distinctive)

    def is_certain(self) -> bool:
        """Whether no other chat can fit better: this one ends with the transcript's last reply, and has more of it than chance gives."""
        is_distinctive = any(anchor.is_distinctive for anchor in self._anchors[-1:])
        has_enough = len(self._anchors) > 1 or is_distinctive
        return has_enough and self.has_last_reply and not self.abandoned and self.is_same_chat()

    def _abandons_adopted_turn(self) -> bool:
        """Chats with the same examples part at the greeting or the first message. An edit in a chat from elsewhere parts earlier."""
        first_reply = next((index for index, kept in enumerate(self.abandoned) if kept.is_generated), len(self.abandoned))
        roles = [kept.role for kept in self.abandoned[:first_reply]]
        return USER in roles and ASSISTANT in roles[roles.index(USER) :]

    def _has_all_questions(self, matches: list[Match]) -> bool:
        """Whether the chat has had one turn at most, and the transcript repeats it."""
        turns = sum(kept.is_generated for kept in self.history)
        end = len(self.history) - turns
        is_repeated = any(self.history[match.kept].role == USER and match.kept >= end - 2 for match in matches)
        return turns <= 1 and is_repeated

    def fit(self) -> tuple[float, int]:
        """Greater for the more likely chat."""
        return sum(matching.weight(match, self.history) for match in self.matches), -len(self.abandoned)

    @property
    def has_anchor(self) -> bool:
        return bool(self._anchors)

    def has_older_change(self) -> bool:
        """Whether messages that have not been compared differ from those of the previous request."""
        is_cut = bool(self._start) or not self._is_whole
        return is_cut and self.has_anchor and older_part.has_changed(self.messages[: self._anchors[-1].sent], self._previous.older)

    @property
    def has_last_reply(self) -> bool:
        """Whether the transcript's last reply is on the selected branch."""
        return any(match.sent == self._newest - 1 and match.share >= STRONG_SHARE for match in self.matches)

    # -- principle 3

    def _known_scaffolding(self, messages: list[SentMessage], inherited: tuple[int, ...]) -> list[int]:
        """A line that has stayed with its message after all is speech."""
        known = self._latest.scaffolding or list(inherited)
        if not (known and self._latest.unconfirmed):
            return known
        confirmed = set()
        newest = newest_start(messages)
        for message in messages[max(newest - scaffolding.TURN_MESSAGES_MAX, 0) : newest]:
            confirmed |= {key_of(line) for line in message.lines if key_of(line, message.text) in self._latest.unconfirmed}
        return [key for key in known if key not in confirmed]

    def _learn_scaffolding(self, messages: list[SentMessage]) -> None:
        moved = scaffolding.moved_lines(self.messages, self.history, self.matches, self._scaffolding, follows_end=not self.abandoned)
        contents = {place: scaffolding.without_lines(self.history[place].text, keys) for place, keys in moved.items()}
        learned = {key for keys in moved.values() for key in keys}
        if (place := self._reply_with_dropped_prefill()) is not None:
            contents[place] = self.history[place].text.removeprefix(self.prefill).lstrip()
            learned.add(key_of(self.prefill))
        if contents:
            self.rewrites += [Rewrite(self.history[place], content) for place, content in contents.items()]
            self.history = [kept.with_content(contents[place]) if place in contents else kept for place, kept in enumerate(self.history)]
            self._scaffolding = [*self._scaffolding, *sorted(learned.difference(self._scaffolding))]
            self._match(scaffolding.strip(messages, self._scaffolding, keep_original=True))
        if key_of(self.prefill) in self._scaffolding:
            self.prefill = ""

    def _reply_with_dropped_prefill(self) -> int | None:
        """The place of the previous reply, if it began with the same prefill, and has come back without it or not at all."""
        if not self.prefill.strip() or self.last is None:
            return None
        if self._anchors:
            place = self._anchors[-1].kept
            if self.prefill.strip() in self.messages[self._anchors[-1].sent].text:
                return None
        elif self.last is self.history[-1] and self.last.is_generated:
            place = len(self.history) - 1
        else:
            return None
        stored = self.history[place].text
        return place if stored.startswith(self.prefill) and stored != self.prefill else None

    def _note_stripped_lines(self, messages: list[SentMessage]) -> None:
        """A user may also move a paragraph into a new message. The first turn shows nothing, since a deep note stays there a while."""
        if not self._anchors:
            return
        known = set(self._scaffolding)
        for message in messages[newest_start(messages) :]:
            stripped = [line for line in message.lines if key_of(line) in known]
            if len(stripped) < len(message.lines):
                self._unconfirmed += [key_of(line, message.text) for line in stripped[:MOVED_LINES_MAX]]

    # -- principle 4

    def _explain_differences(self) -> None:
        self._shown: dict[str, int] = {}
        stretches: list[Stretch] = []
        is_open = has_speech = False
        previous = _BEFORE_START
        for match in self.matches:
            missing, has_substitute = self._pair_between(previous, match)
            if missing and previous != _BEFORE_START:
                if not is_open:
                    stretches.append(Stretch([], has_speech, has_substitute))
                stretches[-1].messages.extend(missing)
                is_open = True
            self._compare(match.sent, match.kept)
            if self.history[match.kept].role == USER:
                is_open = False
                has_speech = has_speech or not self._is_before_greeting(match.kept)
            previous = match
        if self._anchors:
            self._judge(stretches)
            self.rewrites += [Rewrite(kept, "", is_deletion=True) for kept in self._replaced_start()]

    def _replaced_start(self) -> list[KeptMessage]:
        """An edit of a named chat's only message is appended, like the next message of a bot that resends nothing.

        Once the client has resent that edit and its reply, and nothing before them, it is known to be one.
        """
        first = self.matches[0]
        if not (self._is_named and self._is_whole) or self._latest.resends or first.sent:
            return []
        earlier = [kept for kept in self.history[: first.kept] if not kept.is_set_aside]
        is_edit = bool(earlier) and self.messages[0].role == USER and self.messages[0].wording.resembles(earlier[0].wording)
        return earlier if is_edit and len(earlier) <= omissions.DELETED_MESSAGES_MAX else []

    def _judge(self, stretches: list[Stretch]) -> None:
        """A swipe repeats the previous request, so it passes on the notes of the reply that it replaces."""
        replaced = latest_notes(self.abandoned[:1]).omitted
        previous = self._previous.omitted
        if len(self.abandoned) > 1:  # the user has gone back, so the notes are not those of the previous request
            previous = {name: length for name, length in previous.items() if length == omissions.TRIMMED}
        verdict = omissions.judge(stretches, previous)
        self._omitted = replaced | verdict.notes
        self.rewrites += [Rewrite(kept, "", is_deletion=True) for kept in verdict.deleted]
        self.rewrites += [Rewrite(kept, kept.text) for kept in verdict.restored]

    def _is_before_greeting(self, place: int) -> bool:
        if not self._is_whole or place >= scaffolding.TURN_MESSAGES_MAX:
            return False
        greeting = next((index for index, kept in enumerate(self.history) if kept.role != USER), -1)
        return place < greeting and not self.history[greeting].is_generated

    def _pair_between(self, previous: Match, match: Match) -> tuple[list[KeptMessage], bool]:
        """Compares the altered messages between two matches. Returns those that are missing, and whether something replaces them."""
        is_start = previous == _BEFORE_START
        if is_start and (self._start or not self._is_whole):
            return [], False
        indexes = list(range(previous.sent + 1, match.sent))
        places = range(previous.kept + 1, match.kept)
        visible = [place for place in places if not self.history[place].is_set_aside]
        is_parallel = [self.messages[index].role for index in indexes] == [self.history[place].role for place in visible]
        pairs = list(zip(indexes, visible, strict=True)) if is_parallel else self._resembling(indexes, visible)
        for index, place in pairs:
            if self._is_altered_copy(index, place, is_alone=len(pairs) == 1, is_start=is_start):
                self._compare(index, place)
        paired = {place for _, place in pairs}
        missing = [self.history[place] for place in places if place not in paired]
        has_substitute = len(indexes) > len(pairs) or bool(self.messages[match.sent].instruction_before)
        return missing, has_substitute

    def _is_altered_copy(self, index: int, place: int, *, is_alone: bool, is_start: bool) -> bool:
        """Several unlike messages in a row may be summaries, and one at the start may be a placeholder for those that were dropped."""
        lines = self.messages[index].lines
        if lines and set(map(key_of, lines)).issubset(self._scaffolding):
            return False
        if self._is_before_greeting(place) or self.messages[index].wording.resembles(self.history[place].wording):
            return True
        return is_alone and (not is_start or self._is_confirmed(index, place))

    def _resembling(self, indexes: list[int], places: list[int]) -> list[tuple[int, int]]:
        """Pairs corrected messages in a gap that also has a note or a deletion."""
        pairs: list[tuple[int, int]] = []
        if len(indexes) > omissions.DELETED_MESSAGES_MAX:
            return pairs
        for index in indexes:
            sent = self.messages[index]
            for place in places:
                kept = self.history[place]
                if kept.role == sent.role and sent.wording.resembles(kept.wording):
                    pairs.append((index, place))
                    places = [later for later in places if later > place]
                    break
        return pairs

    def _is_confirmed(self, index: int, place: int) -> bool:
        """Whether the previous request had the same text in this place. If not, the next request is asked."""
        key = key_of(self.history[place].message.id, self.messages[index].text)
        if key in self._previous.unconfirmed:
            return True
        self._unconfirmed.append(key)
        return False

    def _compare(self, index: int, place: int) -> None:
        sent = self.messages[index]
        kept = self.history[place]
        if (version := matching.closest_version(sent, kept)) is not None:
            self.switches.append(Switch(kept, sent, version))
            return
        if kept.is_set_aside:
            if kept.is_deleted:
                self.rewrites.append(Rewrite(kept, kept.text))
            return
        if len(sent.identity.text) >= SHOWN_SHARE * len(kept.identity.text):
            self._shown[kept.message.id] = index
        revision = revisions.classify(sent, kept, is_recent=index >= self._newest - 1)
        if revision is Revision.NONE:
            return
        if self._is_before_greeting(place):  # a definition that changes
            self.rewrites.append(Rewrite(kept, ""))
        elif revision is not Revision.ADDITION or (index and self._is_confirmed(index, place)):
            self._edit(sent, kept, is_removal=revision is Revision.REMOVAL)

    def _edit(self, sent: SentMessage, kept: KeptMessage, *, is_removal: bool) -> None:
        """Another version of a message that has branches would hide the later messages, which the client has kept."""
        keeps_later = kept is not self.last and branches.has_branches(kept.message)
        if is_removal or keeps_later:
            self.rewrites.append(Rewrite(kept, sent.text))
        else:
            self.switches.append(Switch(kept, sent, None))

    # -- results

    def notes(self) -> ClientNotes:
        """For the reply to this request."""
        resends = bool(self._anchors) or self._latest.resends
        older = older_part.summarize(self.messages)
        if older and self._compared > ALIGNED_MESSAGES and (self._unconfirmed or any(self._omitted.values())):
            older = older_part.UNSETTLED
        return ClientNotes(self._scaffolding[-SCAFFOLDING_LINES_MAX:], self._unconfirmed, self._omitted, resends, self._speaker, older)

    def unquotable_ids(self, dropped: int = 0) -> set[str]:
        """The stored messages that this prompt must not recall: it has them, or the client has replaced or deleted them.

        The model will not see the first `dropped` messages of the transcript.
        """
        shown = {message_id for message_id, index in self._shown.items() if index >= dropped}
        changed = [switch.kept for switch in self.switches] + [rewrite.kept for rewrite in self.rewrites]
        return shown | {kept.message.id for kept in self.abandoned + changed}
