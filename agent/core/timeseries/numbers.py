"""Parses numbers with locale separators and dashboard units."""

import re
from collections.abc import Iterable
from math import isfinite
from typing import Final

MISSING: Final = frozenset(
    ("", "-", "--", "–", "—", "?", "n/a", "n.a.", "na", "nan", "null", "none", "undefined", "no data", "#n/a", "#div/0!", "#value!", "\\n")
) | {"inf", "+inf", "-inf"}  # Prometheus's result of a division by zero
_UNITS: Final = {
    **dict.fromkeys(("", "%", "s", "B", "req", "ops", "rps", "$", "€", "£"), 1.0),
    "ns": 1e-9,
    "us": 1e-6,
    "µs": 1e-6,
    "μs": 1e-6,
    "ms": 1e-3,
    "min": 60.0,
    "Mil": 1e6,
    "Bil": 1e9,
    **{
        prefix + suffix: base**power
        for prefix, power in (("k", 1), ("K", 1), ("M", 2), ("G", 3), ("T", 4))
        for suffix, base in (("", 1e3), ("B", 1e3), (" req", 1e3), (" ops", 1e3), ("iB", 1024.0))
    },
}
_NUMBER: Final = re.compile(r"([-+−]?)[$€£]?((?:\d[\d.,'’ ]{0,60}|[.,]\d{0,60})?\d)([eE][-+]?\d{1,3})? ?(\D{0,8}?)(?:/s)?")
_DIGITS: Final = {
    mark: re.compile(rf"(\d*|[1-9]\d{{0,2}}(?:[{group}'’ ]\d{{2,3}})*[{group}'’ ]\d{{3}})(?:[{mark}](\d+))?")
    for mark, group in (".,", ",.")
}


def parse_number(text: str, decimal: str) -> float | None:
    """The value in base units (seconds, bytes), or None if the text is not a finite number with this decimal mark."""
    if text.startswith("(") and text.endswith(")"):
        text = "-" + text[1:-1]
    elif text.endswith("-"):
        text = "-" + text[:-1]
    match = _NUMBER.fullmatch(text)
    digits = _DIGITS[decimal].fullmatch(match[2]) if match else None
    if match is None or digits is None or match[4] not in _UNITS:
        return None
    whole = digits[1] if digits[1].isdecimal() else re.sub(r"\D", "", digits[1])
    value = float(f"{match[1].replace('−', '-')}{whole}.{digits[2] or 0}{match[3] or ''}") * _UNITS[match[4]]
    return value if isfinite(value) and abs(value) < 1e100 else None


def is_number(text: str) -> bool:
    return parse_number(text, ".") is not None or parse_number(text, ",") is not None


def decimal_mark(cells: Iterable[str], delimiter: str) -> tuple[str, str]:
    """A column's decimal mark, and an ambiguous cell if neither the column nor the delimiter settles it."""
    ambiguous = ""
    for cell in cells:
        if "." in cell or "," in cell:
            with_point, with_comma = parse_number(cell, "."), parse_number(cell, ",")
            if (with_point is None) != (with_comma is None):
                return "." if with_comma is None else ",", ""
            if with_point is not None and (delimiter == ";" or (delimiter != "," and "," in cell)):
                ambiguous = ambiguous or cell
    return ".", ambiguous
