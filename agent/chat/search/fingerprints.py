"""Identifies a message's text when a client sends it again. Clients trim whitespace, and drop a model's inline reasoning."""

from zlib import crc32


def without_reasoning(text: str) -> str:
    return text.partition("</think>")[2] if text.lstrip().startswith("<think>") else text


def comparable(text: str) -> str:
    return "".join(without_reasoning(text).split())


def fingerprint(text: str) -> int:
    """The stored index holds it, so a change needs a new `words.VERSION`."""
    return crc32(comparable(text).encode())
