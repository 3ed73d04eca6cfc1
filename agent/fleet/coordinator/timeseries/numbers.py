"""Parses numbers with locale separators and dashboard units."""

import re
from collections.abc import Iterable
from math import isfinite
from typing import Final

MISSING: Final = frozenset(
    ("", "-", "--", "–", "—", "?", "n/a", "n.a.", "na", "nan", "null", "none", "undefined", "no data", "#n/a", "#div/0!", "#value!", "\\n")
) | {"inf", "+inf", "-inf"}  # Prometheus's result of a division by zero
_PLAIN: Final = (
    *("", "%", "%H", "s", "B", "b", "p", "c", "req", "ops", "rps", "rd", "wr", "io", "msg", "msgs", "evt", "evts", "rec", "row", "rows"),
    *("Hz", "W", "Wh", "VA", "V", "A", "J", "Ω", "bps", "Bps", "pps", "iops", "rpm", "px", "ppm", "dB", "dBm", "°", "°C", "°F", "℃"),
    *("$", "€", "£", "¥", "₹"),
)
_PREFIXES: Final = {"k": 1, "K": 1, "M": 2, "G": 3, "T": 4, "P": 5}
_UNITS: Final = {
    **{f"{prefix}{gap}{unit}".strip(): 1e3**power for prefix, power in _PREFIXES.items() for unit in _PLAIN for gap in ("", " ")},
    **{f"{prefix}i{unit}": 1024.0**power for prefix, power in _PREFIXES.items() for unit in "Bb"},
    **{f"{word} {unit}".strip(): scale for word, scale in (("Mil", 1e6), ("Bil", 1e9), ("Tri", 1e12)) for unit in _PLAIN},
    **{f"{prefix}{unit}": scale for prefix, scale in (("m", 1e-3), ("µ", 1e-6), ("μ", 1e-6), ("u", 1e-6), ("n", 1e-9)) for unit in "sWVAJ"},
    **{
        word + plural: seconds
        for word, seconds in (("sec", 1.0), ("min", 60.0), ("hour", 3600.0), ("day", 86_400.0), ("week", 604_800.0), ("year", 31_536_000.0))
        for plural in ("", "s")
    },
    **dict.fromkeys(_PLAIN, 1.0),
}
"""Grafana's units. It changes their prefix from row to row, so values are converted to the base unit."""
_NUMBER: Final = re.compile(r"([-+−]?)[$€£¥₹]?((?:\d[\d.,'’ ]{0,60}|[.,]\d{0,60})?\d)([eE][-+]?\d{1,3})? ?(\D{0,10}?)(?:/(?:s|m|min|h))?")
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
