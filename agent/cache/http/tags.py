"""Parses the purge tags that origins attach to responses."""

import re

_WORDS = re.compile(rb"[^\s]+")


def tags_of(name: str, value: bytes) -> list[bytes]:
    """The tags in one field: ``Cache-Tag`` splits at commas, any other at white space."""
    if name.lower() == "cache-tag":
        words = [word.strip() for word in value.split(b",")]
    else:
        words = _WORDS.findall(value)
    return [word for word in words if word]
