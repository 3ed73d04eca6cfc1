"""Shortens a long text to the part that a query is about."""

import re
from typing import Final

from agent.chat.search.topics import Topic
from agent.core.words import analyze

SEARCHED_LENGTH_MAX: Final = 65_536
_SENTENCE: Final = re.compile(r"[^.!?\n。]{1,200}\w{0,20}[.!?\n。]*")


def excerpt(text: str, topics: list[Topic], bytes_max: int) -> str:
    """It starts at the sentence with most words of the first topic, then of the next, or a little earlier."""
    if len(text.encode()) <= bytes_max:
        return text
    wanted = [{word.root for word in topic.words} for topic in topics]

    def matches(sentence: re.Match[str]) -> list[int]:
        roots = {word.root for word in analyze(sentence[0]).words}
        return [len(roots & one) for one in wanted]

    sentences = list(_SENTENCE.finditer(text, 0, SEARCHED_LENGTH_MAX))
    best = max(sentences, key=matches).start() if sentences else 0
    start = next((one.start() for one in sentences if one.start() >= best - bytes_max // 8), 0)
    kept = text[start : start + bytes_max].encode()[:bytes_max].decode(errors="ignore")
    return ("…" if start else "") + kept.strip() + ("…" if start + len(kept) < len(text) else "")
