"""Explains why a client's copy differs from the stored message: the client has shortened or wrapped it, or the user has edited it."""

import re
from enum import Enum, auto
from typing import Final

from agent.roleplay.chat.transcripts.messages import ASSISTANT, KeptMessage, SentMessage
from agent.roleplay.chat.transcripts.wording import LABEL, Wording, without_label

SUMMARY_SHARE: Final = 0.6
"""An older reply that is rewritten to less than this share of its length may be the client's summary."""
OWN_WORDS_SHARE: Final = 0.7
"""A paragraph with fewer of its words from the stored message has been added to it."""
_LAST_SENTENCE_END: Final = re.compile(r".*[.!?…。！？]", re.DOTALL)


class Revision(Enum):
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
