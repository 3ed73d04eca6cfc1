"""Shortens a long text to the part that a query is about."""

import re
from typing import Final

from agent.core.words import Word, analyze

SEARCHED_LENGTH_MAX: Final = 65_536
_SENTENCE: Final = re.compile(r"[^.!?\n。]{1,200}\w{0,20}[.!?\n。]*")


def excerpt(text: str, query: list[Word], bytes_max: int) -> str:
    """It starts at the sentence with most of the query's words, or a little earlier."""
    if len(text.encode()) <= bytes_max:
        return text
    roots = {word.root for word in query}

    def matches(sentence: re.Match[str]) -> int:
        return len(roots.intersection(word.root for word in analyze(sentence[0]).words))

    sentences = list(_SENTENCE.finditer(text, 0, SEARCHED_LENGTH_MAX))
    best = max(sentences, key=matches).start() if sentences else 0
    start = next((one.start() for one in sentences if one.start() >= best - bytes_max // 8), 0)
    kept = text[start : start + bytes_max].encode()[:bytes_max].decode(errors="ignore")
    return ("…" if start else "") + kept.strip() + ("…" if start + len(kept) < len(text) else "")
