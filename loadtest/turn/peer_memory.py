"""The hand-built server's recall: one user's chats, ranked by BM25 in memory."""

import math
import re
from array import array
from collections import Counter, defaultdict
from functools import lru_cache, partial

import numpy

from loadtest.turn.workload import RECALL_BYTES, STOP_WORDS, Message

_STOP_WORDS = {word.lower() for word in STOP_WORDS}
_NEIGHBOURS = [0.07] * 6 + [0.2, 0.4, 1, 0.4, 0.2] + [0.07] * 6
"""A message's share of the scores around it, since neighbours share a topic."""
_stem = lru_cache(65536)(partial(re.compile(r"(?<=\w{3})(?:ing|ed|es|s|ly)$").sub, ""))


def _terms_of(text: str) -> list[str]:
    return [_stem(word) for word in re.findall(r"\w+", text.casefold()) if word not in _STOP_WORDS]


class Memory:
    def __init__(self) -> None:
        self.chats: dict[str, list[Message]] = defaultdict(list)
        self._messages: list[Message] = []
        self._lengths = array("f")
        self._postings: dict[str, array[int]] = defaultdict(partial(array, "i"))
        """Each holds a message's number, and in its last six bits the term's count."""

    def add(self, chat: str, role: str, content: str) -> None:
        terms = _terms_of(content)
        for term, count in Counter(terms).items():
            self._postings[term].append(len(self._messages) << 6 | min(count, 63))
        message = {"role": role, "content": content}
        self.chats[chat].append(message)
        self._messages.append(message)
        self._lengths.append(len(terms))

    def chat_ending_with(self, messages: list[Message]) -> str | None:
        return next((name for name, kept in self.chats.items() if messages and kept[-len(messages) :] == messages), None)

    def _rank(self, question: str) -> list[int]:
        lists = [self._postings[term] for term in set(_terms_of(question)) if term in self._postings]
        if not lists:
            return []
        postings = numpy.frombuffer(b"".join(lists), "i")
        numbers = postings >> 6
        counts = postings & 63
        sizes = list(map(len, lists))
        lengths = numpy.array(self._lengths)
        rarities = [math.log1p((len(lengths) - size + 0.5) / (size + 0.5)) for size in sizes]
        frequencies = counts / (counts + 0.84 + 0.36 * lengths[numbers] / lengths.mean())
        scores = numpy.bincount(numbers, numpy.repeat(rarities, sizes) * frequencies, len(lengths))
        shared = numpy.convolve(scores, _NEIGHBOURS)[8:-8]
        ranked: list[int] = (-shared).argsort()[:400].tolist()
        return ranked

    def recall(self, question: str, shown: set[str]) -> str:
        """Return the block for the prompt, without the texts that it already shows."""
        chosen = []
        room = RECALL_BYTES
        for number in self._rank(question):
            content = self._messages[number]["content"]
            if content not in shown:
                room -= len(content) + 8
                if room < 0:
                    break
                chosen.append(number)
        quotes = (self._messages[number] for number in sorted(chosen))
        lines = "".join(f"{one['role']}: {one['content'].replace('<', '(')}\n" for one in quotes)
        return f"<recalled>\n{lines}</recalled>\n\n"
