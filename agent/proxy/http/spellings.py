"""Finds header names in any spelling. CGI-style servers map case and punctuation variants of a name to one variable."""

from typing import Final

from agent.core.http.fields import Field

_TO_HYPHENS: Final = bytes.maketrans(b"!#$%&'*+.^_`|~", b"-" * 14)
_LENGTH_MASK: Final = 31


def header_spelling(text: bytes) -> bytes:
    return text.lower().translate(_TO_HYPHENS)


class Spellings:
    """A set of lower-case header names."""

    def __init__(self, names: frozenset[bytes]) -> None:
        self.names = names
        self._spelled = frozenset([header_spelling(name) for name in names])
        self._lengths = [False] * (_LENGTH_MASK + 1)
        """Rules out most names without translating them."""
        for name in names:
            self._lengths[len(name) & _LENGTH_MASK] = True

    def includes(self, name: bytes) -> bool:
        """`name` is lower-case."""
        return self._lengths[len(name) & _LENGTH_MASK] and name.translate(_TO_HYPHENS) in self._spelled

    def is_among(self, fields: list[Field]) -> bool:
        for field in fields:  # noqa: SIM110 - compiled, a loop is faster
            if self.includes(field.name):
                return True
        return False
