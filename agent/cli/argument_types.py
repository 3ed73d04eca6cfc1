"""Parsers for option values that several commands share."""

import argparse

from agent.core.units import quantity


def whole_number(word: str) -> int:
    if not (word.isascii() and word.isdigit() and len(word) < 12):
        raise argparse.ArgumentTypeError(f"found {word!r}, expected a whole number")
    return int(word)


def non_negative(word: str, unit: str, expected: str) -> float:
    found = quantity(word, unit)
    if found is None or found < 0:
        raise argparse.ArgumentTypeError(f"found {word!r}, expected {expected}")
    return found


def duration(word: str) -> float:
    return float(non_negative(word, "duration", "a duration, such as 10s"))
