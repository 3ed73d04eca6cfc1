"""The messages of some conversations as one index in memory, grouped into sittings for their scores."""

from functools import cached_property
from typing import Final

from agent.documents.crdt.entries import Entry, Kind
from agent.documents.search import relevance
from agent.documents.search.relevance import Array, Occurrences, Population, Texts, numpy
from agent.documents.text_index import postings
from agent.documents.text_index.merged import MergedIndex
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.forgetting import fingerprint_of
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.scoring.prompt_scores import PromptScorer

PAUSE_S: Final = 6 * 3600
SHORTLIST_REACH: Final = 3


def read_message(entry: Entry) -> postings.Message | None:
    """Tell the index what a conversation's entry says."""
    if entry.kind != Kind.LOG or entry.path != MESSAGES:
        return None
    message = merge_versions([entry])
    text = message.content if isinstance(message.content, str) else ""
    return postings.Message(text, fingerprint_of(message), message.time)


class Corpus(MergedIndex):
    def conversation_sizes(self) -> list[int]:
        """Return the number of messages for each of `keys`."""
        return [sum([part.size for part in parts]) for parts in self._parts_by_key.values()]

    @cached_property
    def conversations(self) -> Array:
        """For each message, an index into `keys`."""
        numbers = numpy.arange(len(self.keys), dtype=numpy.min_scalar_type(len(self.keys)))
        return numbers.repeat(self.conversation_sizes())

    @cached_property
    def _sitting_starts(self) -> Array:
        """A sitting is a run of a conversation's messages that belong together. A long pause ends it."""
        times = self.messages["time"].copy()
        is_start = times - relevance.previous(times, 0) > PAUSE_S
        is_start |= self.conversations != relevance.previous(self.conversations, 1)
        return is_start.nonzero()[0]

    def sittings(self) -> Array:
        """Return the number of each message's sitting."""
        return self._sitting_starts.searchsorted(numpy.arange(len(self.messages)), "right")

    def around(self, seeds: Array) -> Array:
        """The numbers of these messages and of their neighbours, in order."""
        is_near = numpy.zeros(len(self.messages), bool)
        near = seeds[:, None] + numpy.arange(-SHORTLIST_REACH, SHORTLIST_REACH + 1)
        is_near[near.clip(0, len(is_near) - 1)] = True
        return numpy.flatnonzero(is_near)

    def scorer(self, found: Occurrences, numbers: Array | None = None) -> PromptScorer:
        """With `numbers`, which ascend, it scores only those messages, at a cost that does not depend on the others."""
        if numbers is None:
            sittings = self.sittings()
            depths = numpy.arange(len(sittings)) - self._sitting_starts[sittings - 1]
            return PromptScorer(Texts(self.messages["words"].astype(int), sittings, self.messages["traits"], depths), found)
        places = numpy.full(len(self.messages), -1, numpy.int32)
        places[numbers] = numpy.arange(len(numbers))
        texts = places[found.texts]
        is_listed = texts >= 0
        found = Occurrences(found.terms[is_listed], texts[is_listed], found.counts[is_listed])
        depths = numbers - self._sitting_starts[self._sitting_starts.searchsorted(numbers, "right") - 1]
        starts_group = (depths == 0) | (numbers != relevance.previous(numbers, -1) + 1)
        scored = Texts(self.messages["words"][numbers], starts_group.cumsum(), self.messages["traits"][numbers], depths)
        return PromptScorer(scored, found, Population(len(self.messages), self.holders))
