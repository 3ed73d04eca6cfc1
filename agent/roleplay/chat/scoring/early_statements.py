"""Keeps a fact in the prompt, however often its user has asked for it.

A request for a fact has the words of the next request, and so matches that better than the fact does. No wording tells all requests from
statements, but the fact came first. So a word that fills the head of a ranking also brings its earliest statements there.
"""

from itertools import chain, zip_longest
from typing import Final

from agent.documents.search import relevance, words
from agent.documents.search.relevance import Array, numpy

HEAD: Final = 16
CROWD: Final = 4
"""A word fills the head if this many texts there have it."""
PER_WORD: Final = 2
PLACES: Final = (3, 6, 10, 15)
"""The ranks that the statements get, unless they have better ones."""


def promoted(ranking: list[int], terms: Array, texts: Array, times: Array, traits: Array) -> list[int]:
    """`terms` and `texts` are the occurrences of the query's words in the texts that may be quoted."""
    if len(texts) <= CROWD:
        return ranking
    is_in_head = numpy.zeros(len(times), bool)
    is_in_head[ranking[:HEAD]] = True
    head_terms = terms[is_in_head[texts]].tolist()
    crowding = [term for term in dict.fromkeys(head_terms) if head_terms.count(term) >= CROWD]
    early = [_earliest_statements(texts[terms == term], times, traits) for term in crowding]
    in_turn = dict.fromkeys(text for text in chain(*zip_longest(*early)) if text is not None)
    for place, text in zip(PLACES, in_turn, strict=False):
        if text not in ranking[: place + 1]:
            ranking = [one for one in ranking if one != text]
            ranking.insert(place, text)
    return ranking


def _earliest_statements(holders: Array, times: Array, traits: Array) -> list[int]:
    """Those with a name or a number come first."""
    statements = holders[traits[holders] & relevance.trait_bit(words.ASKS) == 0]
    oldest_first = statements[numpy.lexsort((statements, times[statements]))]
    detailed = oldest_first[traits[oldest_first] & relevance.trait_bit(words.HAS_DETAIL) != 0]
    in_turn = chain(*zip_longest(detailed[:PER_WORD].tolist(), oldest_first[:PER_WORD].tolist()))
    return list(dict.fromkeys(text for text in in_turn if text is not None))
