"""Errors and warnings for the terminal."""

import sys
from collections.abc import Iterable
from typing import Final

NEAREST_MAX: Final = 3


def plain(text: str) -> str:
    """Make others' text safe to print, by escaping characters that a terminal would interpret."""
    return "".join(char if char.isprintable() else f"\\x{ord(char):02x}" for char in text)


def fail(command: str, reason: object, code: int = 1) -> int:
    """Report why a command has failed, and return its exit code."""
    print(f"pilotfish {command}: {reason}", file=sys.stderr)
    return code


def warn(command: str, message: str) -> None:
    """Warn of a name that matches nothing. The command still succeeds, because the name may exist later, elsewhere, or no longer."""
    print(f"pilotfish {command}: warning: {plain(message)}", file=sys.stderr)


def with_nearest(message: str, name: str, known: Iterable[str]) -> str:
    """Append the known names that are most like `name`."""
    from difflib import get_close_matches  # an agent's start-up does not need it

    nearest = get_close_matches(name, set(known) - {name}, NEAREST_MAX, cutoff=0.0)
    return f"{message}; nearest: {', '.join(nearest)}" if nearest else message
