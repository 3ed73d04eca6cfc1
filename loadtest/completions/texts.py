"""Generated chat messages for the benchmarks of a turn."""

from itertools import accumulate
from random import Random
from string import ascii_lowercase
from typing import Any

VOCABULARY = 8000
QUESTION_WORDS = 15
REPLY_WORDS = 60


class Texts:
    """Words have Zipf's distribution, without the 50 most common, which would be stop words."""

    def __init__(self) -> None:
        random = self._random = Random(1)
        self._words = ["".join(random.choices(ascii_lowercase, k=random.randint(4, 9))) for _ in range(VOCABULARY)]
        self._weights = list(accumulate(1 / (rank + 50) for rank in range(VOCABULARY)))

    def words(self, count: int) -> list[str]:
        return self._random.choices(self._words, cum_weights=self._weights, k=count)

    def sentence(self, words: int = QUESTION_WORDS) -> str:
        return f"I was at the {' '.join(self.words(words))}."

    def reply(self, count: int) -> list[str]:
        """Its words. Without stop words that tell its language, the index would stem it in every one."""
        return self.sentence(count).split()[:count]

    def history(self, user: str, persona: str, count: int) -> list[dict[str, Any]]:
        """Questions and replies in turn, as an import takes them."""
        messages = []
        for number in range(count):
            author, words = (persona, REPLY_WORDS) if number % 2 else (user, QUESTION_WORDS)
            messages.append({"id": f"old{number}", "author": author, "time": 1.7e9 + number, "content": self.sentence(words)})
        return messages
