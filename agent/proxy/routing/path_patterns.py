"""Matches paths against patterns, either as written or in every spelling that frameworks accept."""

import posixpath
import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final
from urllib.parse import unquote

PLACEHOLDER: Final = re.compile(r"(?<=/)(?::\w+|\{\w+\}|<(?:(?:int|str|slug|uuid):)?\w+>)(?=/|\Z)")
"""A path parameter as Express, FastAPI and Django write it."""
_WILDCARD: Final = re.compile(rf"(/\*\*(?=/)|\*+|{PLACEHOLDER.pattern})")
_PARAMETERS: Final = re.compile(r";[^/]*+")
_SLASHES: Final = re.compile(r"//+")
_UNUSUAL: Final = re.compile(r"[%;\\#\x80-\xff]|/[/.]")
_PARENT: Final = re.compile(rb"(?:[/\\]|%2f|%5c)(?:\.|%2e){2}(?:[/\\;#]|%2f|%5c|%3b|\Z)", re.IGNORECASE)
_FORMAT: Final = r"(?:\.(?:json|xml|csv|html))?"
"""Rails and Django REST framework route a path with such a suffix like the bare one."""


@lru_cache(maxsize=4096)
def compile_pattern(pattern: str) -> re.Pattern[str]:
    """Compile a pattern. A final ``*`` matches the rest, and any other stays within a segment."""
    stem = pattern.rstrip("*")
    pieces = []
    for index, piece in enumerate(_WILDCARD.split(stem)):
        if index % 2 == 0:
            pieces.append(re.escape(piece))
        elif piece == "/**":
            pieces.append("(?:/.*)?")
        else:
            pieces.append("[^/]*" if "*" in piece else "[^/]+")
    rest = ".*" if stem != pattern else ""
    return re.compile("".join(pieces) + rest, re.DOTALL)


@lru_cache(maxsize=4096)
def _compile_lenient(pattern: str) -> re.Pattern[str]:
    folded = _SLASHES.sub("/", unquote(pattern).casefold())
    if folded.endswith(("/*", "/**")):
        index = compile_pattern(folded.rstrip("*")).pattern.removesuffix("/")
        return re.compile(index + _FORMAT + "/.*", re.DOTALL)
    if folded.endswith("*"):
        return compile_pattern(folded)
    return re.compile(compile_pattern(folded.rstrip("/")).pattern + _FORMAT + "/", re.DOTALL)


def has_dot_segment(path: bytes) -> bool:
    """Return whether a server may find a ``..`` segment in the raw path."""
    return _PARENT.search(path) is not None


def resolved_path(path: str) -> str:
    """Return the path decoded, and without dot segments, repeated slashes or parameters (``;…``).

    Java servers strip those parameters before they resolve dot segments.
    """
    if _UNUSUAL.search(path) is None:
        return path
    plain = _PARAMETERS.sub("", unquote(path).replace("\\", "/"))
    resolved = posixpath.normpath(_SLASHES.sub("/", plain))
    return resolved + "/" if plain.endswith("/") and resolved != "/" else resolved


def readings(path: str) -> list[str]:
    """Return the results of the ways in which servers decode and resolve a raw path."""
    forms = [path]
    if _UNUSUAL.search(path) is not None:
        text = path.partition("#")[0].encode("latin-1").decode(errors="replace")
        for written in (text, _PARAMETERS.sub("", text)):
            with_encoded_slashes = unquote(written.replace("%2f", "%252f").replace("%2F", "%252F"))
            for decoded in (written, with_encoded_slashes, unquote(written)):
                merged = _SLASHES.sub("/", decoded.replace("\\", "/"))
                forms += [decoded, merged, posixpath.normpath(merged)]
            forms.append(resolved_path(written))
    return forms


def spellings(path: str) -> set[str]:
    """Return the paths that a server may take this one for, in lower case and with a final slash."""
    # Starlette's and Django's regular expressions end in `$`, which allows a final line break.
    return {form.casefold().rstrip("/\n") + "/" for form in readings(path)}


def matches_path(patterns: Iterable[str], path: str) -> bool:
    """Return whether the path, as it is written, matches any of the patterns."""
    return any(compile_pattern(pattern).fullmatch(path) is not None for pattern in patterns)


def covers_path(patterns: Iterable[str], path: str) -> bool:
    """Return whether a server may take the raw path for one that matches any of the patterns."""
    forms = spellings(path)
    return any(_compile_lenient(pattern).fullmatch(form) is not None for pattern in patterns for form in forms)
