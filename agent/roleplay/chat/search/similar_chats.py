"""Finds the chats that a transcript may continue, by the fingerprints in a user's index."""

from itertools import accumulate
from typing import Final

from msgspec.structs import replace

from agent.documents.search import relevance
from agent.documents.search.relevance import numpy
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.context_model import ALIGNED_MESSAGES, ContextQuery, SimilarChat
from agent.roleplay.chat.personas.stories import story_of
from agent.roleplay.chat.search.corpus import Corpus

SIMILAR_CHATS_MAX: Final = 3
RECENT_CHATS_MAX: Final = 3


def find(corpus: Corpus, query: ContextQuery) -> list[SimilarChat]:
    """The most likely first. The user's latest chats follow, since a client may alter every message that it resends."""
    if not query.fingerprints:
        return []
    chats = _with_same_texts(corpus, query)
    if query.conversation and not chats:  # a fork must not restore what its original has forgotten
        chats = _with_same_texts(corpus, replace(query, conversation=""))
    found = {chat.conversation for chat in chats}
    return chats + [SimilarChat(name, 0) for name in _latest(corpus) if name not in found]


def in_other_stories(corpus: Corpus, query: ContextQuery) -> list[SimilarChat]:
    """Return the chat that the transcript may belong to, if it came under the wrong story's name."""
    if len(query.fingerprints) < 2:
        return []
    others = corpus.only(lambda key: story_of(ids.conversation_name(key)) != query.story)
    return _with_same_texts(others, replace(query, conversation=""))[:1] if others.keys else []


def _latest(corpus: Corpus) -> list[str]:
    """The index holds times to about two minutes, and sequence numbers decide within those."""
    before = relevance.previous(corpus.conversations, len(corpus.keys))
    starts = (corpus.conversations != before).nonzero()[0]
    times = numpy.maximum.reduceat(corpus.messages["time"], starts)
    sequences = numpy.maximum.reduceat(corpus.messages["sequence"], starts)
    latest = corpus.conversations[starts][numpy.lexsort((sequences, times))[::-1][:RECENT_CHATS_MAX]]
    return [ids.conversation_name(corpus.keys[conversation]) for conversation in latest.tolist()]


def _with_same_texts(corpus: Corpus, query: ContextQuery) -> list[SimilarChat]:
    """Those that have most of the transcript's latest texts. Of equal ones, those that end soonest after them, and then the newest."""
    numbers = relevance.find(corpus.fingerprints, query.fingerprints[-ALIGNED_MESSAGES:])
    fingerprints = corpus.fingerprints[numbers].tolist()
    places: dict[int, dict[int, int]] = {}
    for conversation, fingerprint, number in zip(corpus.conversations[numbers].tolist(), fingerprints, numbers.tolist(), strict=True):
        places.setdefault(conversation, {})[fingerprint] = number
    ends = list(accumulate(corpus.conversation_sizes()))
    sequences = corpus.messages["sequence"]

    def likelihood(conversation: int) -> tuple[int, int, int]:
        end = ends[conversation]
        return len(places[conversation]), max(places[conversation].values()) - end, int(sequences[end - 1])

    most = max(map(len, places.values()), default=0)
    chats = []
    for conversation in sorted(places, key=likelihood, reverse=True):
        name = ids.conversation_name(corpus.keys[conversation])
        is_wanted = name == query.conversation if query.conversation else 2 * len(places[conversation]) >= most
        if is_wanted:
            chats.append(SimilarChat(name, ends[conversation] - min(places[conversation].values())))
    return chats[:SIMILAR_CHATS_MAX]
