"""Refuses the regular expressions of routes that work in RE2, which other meshes use, but not as intended in Python."""

import re
from re import _parser  # type: ignore[attr-defined]
from typing import Any, Final

_POSIX_CLASS: Final = re.compile(r"\[:\^?[a-z]+:\]")


def checked_regex(text: str) -> str:
    """Raises ValueError."""
    found = f"found {text[:60]!r}"
    if not text.isascii() or _POSIX_CLASS.search(text):
        raise ValueError(f"{found}, expected an ASCII regular expression without POSIX classes such as [:alpha:]")
    try:
        parsed = _parser.parse(text)
    except (re.error, OverflowError, RecursionError) as error:
        raise ValueError(f"{found}, expected a regular expression: {error}") from None
    if _has_nested_repetition(parsed):
        raise ValueError(f"{found}, whose nested repetition can take exponential time; give the outer group a separator")
    return text or "(?:)"


def _has_nested_repetition(sequence: Any) -> bool:
    """Finds the common form, as in ``(a+)+`` or ``(\\w+/?)*``."""
    for operation, argument in sequence:
        parts = _parts(operation, argument)
        if (_is_unbounded(operation, argument) and _is_just_repetition(parts[0])) or any(map(_has_nested_repetition, parts)):
            return True
    return False


def _is_just_repetition(sequence: Any) -> bool:
    """Whether one unbounded repetition can make up a whole match."""
    for index, (operation, argument) in enumerate(sequence):
        are_others_optional = sequence[:index].getwidth()[0] == sequence[index + 1 :].getwidth()[0] == 0
        if are_others_optional and (_is_unbounded(operation, argument) or any(map(_is_just_repetition, _parts(operation, argument)))):
            return True
    return False


def _is_unbounded(operation: Any, argument: Any) -> bool:
    return operation in (_parser.MAX_REPEAT, _parser.MIN_REPEAT) and argument[1] == _parser.MAXREPEAT


def _parts(operation: Any, argument: Any) -> list[Any]:
    if operation in (_parser.MAX_REPEAT, _parser.MIN_REPEAT, _parser.SUBPATTERN):
        return [argument[-1]]
    return list(argument[1]) if operation == _parser.BRANCH else []
