"""Splits a user's message into the topics that are searched one by one.

A role-player describes a scene in a paragraph or two, and then asks something. In one query, the scenery would outweigh the question.
"""

import asyncio
from typing import Final, NamedTuple

from agent.documents.search.words import Word, asks, query_words, sentences_of

SHORT_BYTES_MAX: Final = 300
CLOSING_LENGTH: Final = 120
QUESTIONS_MAX: Final = 4
WORDS_MAX: Final = 512
INLINE_LENGTH_MAX: Final = 1000


class Topic(NamedTuple):
    text: str
    words: list[Word]
    weight: float
    """In proportion to its share of the quotes."""


def _closing(sentences: list[str]) -> str:
    text = sentences[-1]
    for sentence in reversed(sentences[:-1]):
        if len(sentence + text) > CLOSING_LENGTH:
            break
        text = sentence + text
    return text


def topics_of(text: str) -> list[Topic]:
    """The most important first. A long message has three: its questions, its last sentences, and the whole."""
    sentences = sentences_of(text) if len(text.encode()) > SHORT_BYTES_MAX else []
    if len(sentences) < 2:
        return [Topic(text, query_words(text, WORDS_MAX), 1.0)]
    questions = [sentence for sentence in sentences if asks(sentence)]
    del questions[1 : 1 - QUESTIONS_MAX]
    texts = [one for one in dict.fromkeys(["".join(questions), _closing(sentences)]) if one]
    topics = [Topic(one, query_words(one), 1 / rank) for rank, one in enumerate(texts, 1)]
    latest_first = " ".join(reversed(sentences))
    return [*topics, Topic(text, query_words(latest_first, WORDS_MAX), 0.5)]


async def find_topics(text: str) -> list[Topic]:
    """Split a long message on a thread."""
    return await asyncio.to_thread(topics_of, text) if len(text) > INLINE_LENGTH_MAX else topics_of(text)
