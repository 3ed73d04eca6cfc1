"""The little that the scripted model needs to know about English sentences."""

import re
from typing import Final

_REQUEST: Final = re.compile(r"(who|what|where|when|which|why|how|do you remember)\b[^.!?]*\?|(remind|tell) me\b.*", re.IGNORECASE)
_FILLERS: Final = (
    "a about again am an and are called can did do does how i is it know me my named of please remember s tell that the was what "
    "when where which who why you"
)


def words_of(text: str) -> set[str]:
    """Without a final s, so that "dog's", "dogs" and "dog" are one word."""
    return {word.removesuffix("s") if len(word) > 3 else word for word in re.findall(r"[^\W\d]+", text.casefold())}


def asks_about_player(text: str) -> bool:
    """As in "Where do I live?"."""
    return not is_statement(text) and "i" in words_of(text)


def is_statement(text: str) -> bool:
    return _REQUEST.fullmatch(text) is None


def topic_of(question: str) -> set[str]:
    """The words that an answer must share with it. "My sister's name" is about the sister."""
    topic = words_of(question) - words_of(_FILLERS)
    return topic - {"name"} or topic
