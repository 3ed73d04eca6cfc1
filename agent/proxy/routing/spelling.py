"""Reduces the spellings of a shard key to one.

Two keys may share a spelling, which only gives them the same owner. One key with two spellings would have two owners.
"""

from typing import Final
from urllib.parse import unquote_to_bytes

ROUNDS_MAX: Final = 4
"""A key that itself contains an escape is encoded once more in a URL than in a header."""


def plain_spelling(key: bytes) -> bytes:
    """Return the key in UTF-8 and without percent escapes. HTTP clients write the accents of a header in Latin-1."""
    for _ in range(ROUNDS_MAX):
        if b"%" not in key:
            break
        key = unquote_to_bytes(key)
    if key.isascii():
        return key
    try:
        key.decode()
    except UnicodeDecodeError:
        return key.decode("latin-1").encode()
    return key
