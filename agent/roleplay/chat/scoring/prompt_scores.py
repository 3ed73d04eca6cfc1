"""Scores memories or messages by how much they deserve their room in a prompt."""

from typing import Final

from agent.documents.search import words
from agent.documents.search.relevance import NEIGHBOURS, REACH, Array, Scorer, numpy, previous
from agent.documents.search.words import Word

PROMPT_WORDS_MAX: Final = 24
"""Only the rarest words of a long message select the quotes."""
CLOSE_TEXTS_MAX: Final = 128
CLOSE_SIMILARITY_MIN: Final = 0.1

_TOPIC: Final = numpy.ones(2 * REACH + 1)
_NEARBY: Final = numpy.pad(NEIGHBOURS, REACH - 2) + 0.07 * _TOPIC
_WEIGHTS: Final = {
    "words": 2.5,
    "roots": 3.8,
    "topic": 1.6,
    "has_word": 2.1,
    "answers_match": 1.1,
    "answers": 0.3,
    "asks": -0.5,
    "about_speaker": 0.4,
    "about_listener": -0.55,
    "has_detail": 0.6,
    "has_time": 0.65,
    "length": -0.85,
    "depth": -0.15,
}
"""A linear model of a quote's worth for its size. See docs/benchmarks/documents.md#recall."""
_MEANING_WEIGHTS: Final = {"meaning": 1.0, "nearby_meaning": 2.0}
_WORD_FEATURES: Final = ("words", "roots", "topic", "has_word", "answers_match")
_WORD_SHARE: Final = 0.35
"""Beside meaning, the features that match words keep this much of their weights."""
_DEPTH_MAX: Final = 30
_TRAIT_BITS: Final = 1 << numpy.arange(len(words.TRAITS), dtype=numpy.uint8)[:, None]


def closeness_of(similarities: Array) -> Array:
    """How far each text's similarity exceeds that of all but the nearest texts. Models differ too much for a fixed scale."""
    floor = CLOSE_SIMILARITY_MIN
    if len(similarities) >= CLOSE_TEXTS_MAX:
        floor = max(floor, numpy.partition(similarities, -CLOSE_TEXTS_MAX)[-CLOSE_TEXTS_MAX])
    return (similarities - floor).clip(min=0.0)


def _scaled(scores: Array) -> Array:
    return scores / (scores[scores.argmax()] or 1.0)


class PromptScorer(Scorer):
    def for_prompt(self, query: list[Word], closeness: Array | None = None) -> Array:
        """From 0 to 1: how much each text deserves its room in a prompt. 0 if none near it has one of the words, or a similar meaning.

        `closeness` comes from `closeness_of`.
        """
        features = self.features(query)
        is_related = features["topic"] + features["roots"] > 0
        weights = dict(_WEIGHTS)
        if closeness is not None and closeness.any():
            features |= self._meaning_features(closeness)
            is_related |= features["nearby_meaning"] > 0
            weights |= {name: _WORD_SHARE * weights[name] for name in _WORD_FEATURES} | _MEANING_WEIGHTS
        table = numpy.array([features[name] for name in weights], float)
        table *= numpy.array(list(weights.values()))[:, None]
        worth = table.sum(axis=0)  # a matrix product could round equal texts differently
        return numpy.exp(worth - worth.max()) * is_related

    def _meaning_features(self, closeness: Array) -> dict[str, Array]:
        by_place = numpy.zeros(self._width)
        by_place[self._places] = closeness
        nearby = numpy.convolve(by_place, NEIGHBOURS, "same")[self._places]
        is_close = closeness > 0
        _, ranks = numpy.unique(-closeness[is_close], return_inverse=True)
        by_rank = numpy.zeros(self._count)
        by_rank[is_close] = numpy.log(CLOSE_TEXTS_MAX / (ranks + 1)).clip(min=0.0)
        return {"meaning": by_rank, "nearby_meaning": _scaled(nearby)}

    def features(self, query: list[Word]) -> dict[str, Array]:
        texts = self._texts
        stems = self._matches([word.stems for word in query], PROMPT_WORDS_MAX)
        roots = self._matches([(root,) for root in {word.root for word in query}], PROMPT_WORDS_MAX)
        own = _scaled(self._own_bm25(stems))
        nearby, topic = self._bm25(stems, _NEARBY, _TOPIC)
        (nearby_roots,) = self._bm25(roots, _NEARBY)
        has_trait = dict(zip(words.TRAITS, texts.traits & _TRAIT_BITS != 0, strict=True))
        answers = previous(has_trait[words.ASKS], 0) & (texts.groups == previous(texts.groups, 0))
        return {
            "words": _scaled(nearby),
            "roots": _scaled(nearby_roots),
            "topic": _scaled(topic),
            "has_word": own > 0,
            "answers_match": previous(own, 0) * answers,
            "answers": answers,
            "about_speaker": has_trait[words.ABOUT_SPEAKER],
            "about_listener": has_trait[words.ABOUT_LISTENER],
            "asks": has_trait[words.ASKS],
            "has_detail": has_trait[words.HAS_DETAIL],
            "has_time": has_trait[words.HAS_TIME],
            "length": numpy.log1p(texts.lengths, dtype=float),
            "depth": numpy.log1p(numpy.minimum(texts.depths, _DEPTH_MAX)),  # people bring their news at the start of a chat
        }
