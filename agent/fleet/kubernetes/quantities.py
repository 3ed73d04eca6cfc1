"""Parses and formats Kubernetes resource quantities, and detects the Guaranteed QoS class."""

import re
from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any, Final

_SUFFIXES: Final = {
    "n": Decimal("1e-9"),
    "u": Decimal("1e-6"),
    "m": Decimal("1e-3"),
    "": Decimal(1),
    **{letter: Decimal(1000) ** power for power, letter in enumerate("kMGTPE", 1)},
    **{letter + "i": Decimal(1024) ** power for power, letter in enumerate("KMGTPE", 1)},
}
_QUANTITY: Final = re.compile(r"([+-]?[0-9]{0,20}\.?[0-9]{0,20})(?:([eE][+-]?[0-9]{1,2})|([numkKMGTPE]i?|))")


def amount(text: Any) -> Decimal | None:
    """Parse a quantity. Return None if it is invalid."""
    match = _QUANTITY.fullmatch(str(text))
    if match is None or not re.search("[0-9]", match[1]) or (match[3] or "") not in _SUFFIXES:
        return None
    return Decimal(match[1] + (match[2] or "")) * _SUFFIXES[match[3] or ""]


def written(value: Decimal) -> str:
    """Format a quantity to a precision of one thousandth."""
    milli = int(value * 1000)
    return f"{milli}m" if milli % 1000 else str(milli // 1000)


def is_guaranteed(containers: Iterable[Mapping[str, Any]]) -> bool:
    """Whether every container's CPU and memory requests equal its limits. Such pods are evicted last and may get exclusive cores."""
    for container in containers:
        resources = container.get("resources") or {}
        limits = resources.get("limits") or {}
        requests = {**limits, **(resources.get("requests") or {})}
        for name in ("cpu", "memory"):
            if name not in limits or amount(limits[name]) != amount(requests[name]):
                return False
    return True
