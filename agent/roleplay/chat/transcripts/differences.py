"""Turns the differences between a transcript and the stored messages before its end into changes."""

import re
from collections.abc import Collection
from enum import Enum, auto
from functools import cached_property
from typing import Final, NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from agent.roleplay.chat.conversations import branches, forgetting
from agent.roleplay.chat.conversations.payloads import text_of
from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.transcripts import matching, scaffolding
from agent.roleplay.chat.transcripts.concurrent_turns import overtaken_messages
from agent.roleplay.chat.transcripts.continuation import BEFORE_START, Continuation
from agent.roleplay.chat.transcripts.matching import Match
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER, KeptMessage, SentMessage, latest_notes
from agent.roleplay.chat.transcripts.wording import DISTINCTIVE_LETTERS, LABEL, Wording, key_of, line_key, without_label

SHOWN_SHARE: Final = 0.8
"""A message need not be recalled if the prompt has this much of it."""
QUOTED_LENGTH: Final = 200
"""A message is looked for in the rest of the prompt by this much of its start."""
CUT_NEIGHBOURS_MAX: Final = 4
"""How many of the latest replies show whether the client cuts them all."""
DELETED_MESSAGES_MAX: Final = 12
"""A longer stretch that goes at once is taken to have been summarized or hidden."""
DELETED_START_MAX: Final = 4
"""The same for one at the start of a chat, which is where users hide messages to save tokens."""
TRIMMED: Final = 0


# Decides whether the user has deleted the messages that a transcript leaves out in its middle, or the client has dropped them. A user
# deletes a few messages once. A client that trims leaves out more with each turn, starts at the beginning, or sends a summary.
SUMMARY_SHARE: Final = 0.6
"""An older reply that is rewritten to less than this share of its length may be the client's summary."""
OWN_WORDS_SHARE: Final = 0.7
"""A paragraph with fewer of its words from the stored message has been added to it."""
_LAST_SENTENCE_END: Final = re.compile(r".*[.!?…。！？]", re.DOTALL)


class Revision(Enum):
    """Explains why a client's copy differs from the stored message: the client has shortened or wrapped it, or the user has edited it."""

    NONE = auto()
    """The client has labelled or trimmed the message, which stays as it is."""
    CUT = auto()
    """A reply has lost finished sentences at its end, which trimming would have left."""
    SHORTENING = auto()
    """A reply has become a summary, or has lost text in its middle. That is the client's work, unless the other replies are whole."""
    ADDITION = auto()
    """A paragraph has been added: the client's note if the next request lacks it, and otherwise the user's edit."""
    REMOVAL = auto()
    """The user's message has lost some of its text."""
    EDIT = auto()


def classify(sent: SentMessage, kept: KeptMessage, *, is_recent: bool) -> Revision:
    """Clients do not summarize the `is_recent` reply, which is the last."""
    if kept.shows(sent):
        return Revision.NONE
    if sent.identity.tool_calls not in ((), kept.identity.tool_calls):
        return Revision.EDIT
    core = _without_added_paragraphs(sent.wording, kept.wording)
    has_addition = core is not sent.wording
    if core.letters == kept.wording.letters:
        labels = {label[1] for label in map(LABEL.match, (core.text, kept.text)) if label}
        if len(labels) > 1:  # such as "Monday: " and "Friday: "
            return Revision.EDIT
        is_wrapped = without_label(kept.text) in sent.text
        is_reformatted = sent.role == ASSISTANT and core.words == kept.wording.words
        unchanged = Revision.NONE if is_wrapped or is_reformatted else Revision.EDIT
        return Revision.ADDITION if has_addition else unchanged
    is_excerpt = core.is_excerpt_of(kept.wording)
    if sent.role != ASSISTANT:
        return Revision.REMOVAL if is_excerpt and not has_addition else Revision.EDIT
    is_summary = not is_recent and len(sent.wording.letters) < SUMMARY_SHARE * len(kept.wording.letters)
    if core.letters in kept.wording.letters and (is_summary or not has_addition):
        return Revision.CUT if not has_addition and _lacks_last_sentence(core, kept.wording) else Revision.NONE
    if is_summary or (is_excerpt and not has_addition):
        return Revision.SHORTENING
    return Revision.ADDITION if is_excerpt else Revision.EDIT


def _lacks_last_sentence(sent: Wording, kept: Wording) -> bool:
    """Whether the copy ends with a whole sentence before the last finished one. A client's length limit cuts anywhere."""
    finished = _LAST_SENTENCE_END.match(kept.text)
    if finished is None or not sent.sentences or sent.sentences[-1] not in kept.sentence_set:
        return False
    end = kept.letters.rindex(sent.letters) + len(sent.letters)
    return end < len(Wording(finished[0]).letters)


def _without_added_paragraphs(sent: Wording, kept: Wording) -> Wording:
    """`sent` itself if it has no added paragraphs, or nothing else."""
    paragraphs = [paragraph for paragraph in sent.text.split("\n\n") if paragraph.strip()]
    if len(paragraphs) < 2:
        return sent
    own = [paragraph for paragraph in paragraphs if not _is_added(Wording(paragraph), kept)]
    return Wording("\n\n".join(own)) if 0 < len(own) < len(paragraphs) else sent


def _is_added(paragraph: Wording, kept: Wording) -> bool:
    if not paragraph.words or paragraph.share_of_words_in(kept) >= OWN_WORDS_SHARE:
        return False
    return not (kept.sentences and kept.sentences[-1] in paragraph.sentences)  # a reply that has been continued


class Stretch(NamedTuple):
    """Neighbouring messages that the transcript lacks. If they have one role, those of the other may stand between them."""

    messages: list[KeptMessage]
    follows_speech: bool
    """The transcript has an earlier message of the user, so the client has not simply dropped the oldest ones."""
    has_substitute: bool
    """Something else stands in their place, which may be a summary."""


class Verdict(NamedTuple):
    deleted: list[KeptMessage]
    suspected: list[KeptMessage]
    """Those that count as deleted unless the stretch grows with the next turn."""
    restored: list[KeptMessage]
    """Those that were taken for deleted before the stretch grew."""
    notes: dict[str, int]
    """For `ClientNotes.omitted`."""


def judge(stretches: list[Stretch], previous: dict[str, int]) -> Verdict:
    """`previous` has the notes of the previous turn."""
    verdict = Verdict([], [], [], {})
    for stretch in stretches:
        name = stretch.messages[0].message.id
        length = len(stretch.messages)
        visible = [kept for kept in stretch.messages if not kept.is_set_aside]
        earlier_length = previous.get(name)
        if earlier_length is not None and earlier_length < length:
            verdict.restored.extend(kept for kept in stretch.messages[:earlier_length] if kept.is_deleted)
            verdict.notes[name] = TRIMMED
        elif len(visible) > (DELETED_MESSAGES_MAX if stretch.follows_speech else DELETED_START_MAX):
            verdict.notes[name] = TRIMMED
        elif visible and not stretch.has_substitute:
            if stretch.follows_speech or earlier_length == length:
                verdict.deleted.extend(visible)
            else:
                verdict.suspected.extend(visible)
            if earlier_length is None:
                verdict.notes[name] = length
    return verdict


class Switch(NamedTuple):
    """Selects another version of a message: the stored one with this ID, or else a new one with the client's text."""

    kept: KeptMessage
    sent: SentMessage
    version: str | None


class Rewrite(NamedTuple):
    """Replaces a message's content in place, and marks the `speech` that recall may quote of it."""

    kept: KeptMessage
    content: str
    speech: str = ""
    is_deletion: bool = False
    payload: Payload | None = None


class Differences:
    """`known` has the keys of the lines that are scaffolding."""

    def __init__(self, place: Continuation, instructions: str, known: Collection[int]) -> None:
        self.switches: list[Switch] = []
        self.rewrites: list[Rewrite] = []
        self.ignored: list[SentMessage] = []
        """The resent messages that have no stored counterpart, or only a forgotten one."""
        self.shown: dict[str, int] = {}
        """The IDs of the stored messages that the transcript has, with their indexes in it."""
        self.withheld: list[KeptMessage] = []
        """The user seems to have deleted or cut these. They stay stored for now, but this prompt must not recall them."""
        self.unconfirmed: list[int] = []
        self.omitted: dict[str, int] = {}
        """These two are for `ClientNotes`."""
        self._place = place
        self._messages = place.messages
        self._history = place.history
        self._instructions = instructions
        self._scaffolding = known
        self._explain()

    def _explain(self) -> None:
        """A stretch of missing messages lasts until the transcript has one in a role that it has."""
        stretches: list[Stretch] = []
        missing_roles: set[str] = set()
        has_speech = False
        previous = BEFORE_START
        for match in self._place.matches:
            missing, has_substitute = self._pair_between(previous, match)
            if missing and previous != BEFORE_START:
                self.rewrites += [Rewrite(kept, "") for kept in missing if self._is_withdrawn(kept)]
                if not missing_roles:
                    stretches.append(Stretch([], has_speech, has_substitute))
                stretches[-1].messages.extend(missing)
                missing_roles |= {kept.role for kept in missing}
            self._compare(match.sent, match.kept)
            role = self._history[match.kept].role
            if role in missing_roles:
                missing_roles.clear()
            has_speech = has_speech or (role == USER and not self._is_before_greeting(match.kept))
            previous = match
        if self._place.anchors:
            self._judge(stretches)

    def _judge(self, stretches: list[Stretch]) -> None:
        """A swipe repeats the previous request, so it passes on the notes of the reply that it replaces."""
        replaced = latest_notes(self._place.abandoned[:1]).omitted
        previous = self._place.previous.omitted
        if len(self._place.abandoned) > 1:  # the user has gone back, so the notes are not those of the previous request
            previous = {name: length for name, length in previous.items() if length == TRIMMED}
        verdict = judge(stretches, previous)
        self.withheld += verdict.deleted + verdict.suspected
        if self._place.newest == len(self._messages):  # without a new message, a client's window need not have moved
            self.omitted = replaced | previous
            return
        self.omitted = replaced | verdict.notes
        self.rewrites += [Rewrite(kept, "", is_deletion=True) for kept in verdict.deleted if not self._is_quoted(kept)]
        self.rewrites += [Rewrite(kept, kept.text, kept.text) for kept in verdict.restored if not kept.traces]

    def _is_withdrawn(self, kept: KeptMessage) -> bool:
        """Tell whether a missing message was only the client's instruction."""
        is_unquoted = bool(kept.content) and kept.is_set_aside
        return is_unquoted and not scaffolding.without_lines(kept.content, self._scaffolding)

    def _is_quoted(self, kept: KeptMessage) -> bool:
        """Whether the client has moved the message into text of its own, as a memory extension does."""
        start = kept.wording.text.strip()[:QUOTED_LENGTH]
        if len(start) < DISTINCTIVE_LETTERS // 2:
            return False
        return start in self._instructions or any(start in sent.text and sent.identity != kept.identity for sent in self._messages)

    def _is_before_greeting(self, place: int) -> bool:
        return self._place.is_whole and scaffolding.is_before_greeting(self._history, place)

    def _pair_between(self, previous: Match, match: Match) -> tuple[list[KeptMessage], bool]:
        """Compares the altered messages between two matches. Returns those that are missing, and whether something replaces them."""
        is_start = previous == BEFORE_START
        if is_start and (self._place.start or not self._place.is_whole):
            return [], False
        between = range(previous.sent + 1, match.sent)
        indexes = [index for index in between if not self._place.was_deleted(self._messages[index])]
        places = range(previous.kept + 1, match.kept)
        visible = [place for place in places if not self._history[place].is_set_aside]
        is_parallel = [self._messages[index].role for index in indexes] == [self._history[place].role for place in visible]
        pairs = list(zip(indexes, visible, strict=True)) if is_parallel else self._resembling(indexes, visible)
        for index, place in pairs:
            if self._is_altered_copy(index, place, is_alone=len(pairs) == 1, is_start=is_start):
                self._compare(index, place)
        unpaired = set(indexes).difference(index for index, _ in pairs)
        self.ignored += [self._messages[index] for index in sorted(unpaired)]
        paired = {place for _, place in pairs}
        missing = [self._history[place] for place in places if place not in paired]
        missing = [kept for kept in missing if kept.message.id not in self._overtaken]
        has_substitute = len(indexes) > len(pairs) or bool(self._messages[match.sent].instruction_before)
        return missing, has_substitute

    @cached_property
    def _overtaken(self) -> set[str | None]:
        return overtaken_messages(self._history)

    def _is_altered_copy(self, index: int, place: int, *, is_alone: bool, is_start: bool) -> bool:
        """Several unlike messages in a row may be summaries, and one at the start may be a placeholder for those that were dropped."""
        lines = self._messages[index].lines
        if lines and set(map(line_key, lines)).issubset(self._scaffolding):
            return False
        if self._is_before_greeting(place) or self._messages[index].wording.resembles(self._history[place].wording):
            return True
        return is_alone and (not is_start or self._is_confirmed(index, place))

    def _resembling(self, indexes: list[int], places: list[int]) -> list[tuple[int, int]]:
        """Pairs corrected messages in a gap that also has a note or a deletion."""
        pairs: list[tuple[int, int]] = []
        if len(indexes) > DELETED_MESSAGES_MAX:
            return pairs
        for index in indexes:
            sent = self._messages[index]
            for place in places:
                kept = self._history[place]
                if kept.role == sent.role and sent.wording.resembles(kept.wording):
                    pairs.append((index, place))
                    places = [later for later in places if later > place]
                    break
        return pairs

    def _is_confirmed(self, index: int, place: int) -> bool:
        """Whether the previous request had the same text in this place. If not, the next request is asked."""
        key = key_of(self._history[place].message.id, self._messages[index].text)
        if key in self._place.previous.unconfirmed:
            return True
        self.unconfirmed.append(key)
        return False

    def _compare(self, index: int, place: int) -> None:
        sent = self._messages[index]
        kept = self._history[place]
        if (version := matching.closest_version(sent, kept)) is not None:
            self.switches.append(Switch(kept, sent, version))
            return
        if kept.is_set_aside:
            self._restore(sent, kept)
            return
        if len(sent.identity.text) >= SHOWN_SHARE * len(kept.identity.text):
            self.shown[kept.message.id] = index
        if kept.is_replaced_text(sent) or forgetting.is_copy(sent.text, kept.traces):
            self.ignored.append(sent)
            return
        is_marked = bool(sent.original) or kept.content != kept.speech
        was_narrowed = kept.content != sent.content == text_of(kept.payload)
        if (is_marked and kept.shows(sent)) or (was_narrowed and not sent.original):
            self._follow_copy(sent, kept)
            return
        revision = classify(sent, kept, is_recent=index >= self._place.newest - 1)
        if revision is Revision.NONE or (revision is Revision.SHORTENING and not self._is_users_shortening(index, place)):
            return
        if revision is Revision.CUT and not self._is_users_cut(index, place):
            return
        if self._is_before_greeting(place):  # a definition that changes
            self.rewrites.append(Rewrite(kept, sent.content))
        elif revision is not Revision.ADDITION or (index and self._is_confirmed(index, place)):
            self._edit(sent, kept, is_removal=revision is Revision.REMOVAL)

    def _without_passing_note(self, sent: SentMessage) -> str:
        """Return a resent message without a note that the client moves along the chat."""
        passing = set(self._scaffolding) - sent.line_keys
        return scaffolding.without_lines(sent.original, passing) if sent.original and passing else sent.content

    def _follow_copy(self, sent: SentMessage, kept: KeptMessage) -> None:
        """Store a copy that differs only in what is not quoted."""
        content = sent.content if sent.content == kept.content else self._without_passing_note(sent)
        if fingerprint(content) != fingerprint(kept.content) or sent.identity != kept.identity:
            self.rewrites.append(Rewrite(kept, content, sent.text))

    def _restore(self, sent: SentMessage, kept: KeptMessage) -> None:
        """Bring back a resent message. A hidden one that no note explains may have been forgotten, and stays hidden."""
        if kept.is_deleted and (kept.traces or not kept.text):
            self.rewrites.append(Rewrite(kept, self._without_passing_note(sent), sent.text, payload=sent.payload))
            return
        if kept.traces:
            self.ignored.append(sent)
        if kept.content or kept.traces:
            return
        noted = {key for one in self._history for key in one.notes.removed + one.notes.unconfirmed}
        if kept.is_deleted or noted.issuperset(map(line_key, kept.lines)):
            self.rewrites.append(Rewrite(kept, kept.text, kept.text))
        elif kept.message.edited_at is UNSET:
            self.rewrites.append(Rewrite(kept, sent.content))

    def _is_users_shortening(self, index: int, place: int) -> bool:
        """A client shortens the oldest replies first, and then more. A user changes one among whole ones."""
        others = [anchor for anchor in self._place.anchors if anchor.kept != place]
        whole = [one for one in others if self._messages[one.sent].wording.letters == self._history[one.kept].wording.letters]
        generated = sum(kept.is_generated for kept in self._history[self._place.matches[0].kept : self._place.matches[-1].kept + 1])
        if not whole or len(whole) < generated - 1:
            return False
        return whole[0].kept < place or self._is_confirmed(index, place)

    def _is_users_cut(self, index: int, place: int) -> bool:
        """A client cuts every reply, or the old ones. A user cuts the newest, and leaves another whole.

        If there is no whole one yet, as after the first reply, the next request is asked.
        """
        kept = self._history[place]
        key = key_of(kept.message.id, self._messages[index].text)
        is_newest = index == self._place.newest - 1
        if not kept.is_generated or not (is_newest or key in self._place.previous.unconfirmed):
            return False
        self.withheld.append(kept)
        for other in self._place.anchors[-CUT_NEIGHBOURS_MAX:]:
            stored = self._history[other.kept]
            is_whole = classify(self._messages[other.sent], stored, is_recent=True) is Revision.NONE
            if is_whole:
                return True
        if is_newest:
            self.unconfirmed.append(key)
        return False

    def _edit(self, sent: SentMessage, kept: KeptMessage, *, is_removal: bool) -> None:
        """Another version of a message that has branches would hide the later messages, which the client has kept."""
        sent = replace(sent, original=self._without_passing_note(sent))
        keeps_later = kept is not self._place.last and branches.has_branches(kept.message)
        if is_removal or keeps_later:
            self.rewrites.append(Rewrite(kept, sent.content, sent.text))
        else:
            self.switches.append(Switch(kept, sent, None))
