"""The units that configuration is written in, as types.

A struct field of one of these types is read from YAML either as a plain number (seconds, bytes) or as text with a unit
(``250ms``, ``64MiB``); `agent.app.settings` does the reading, and everything past it sees plain numbers.
"""

import re
import types
import typing
from typing import Annotated, Any, Final

from msgspec import Meta, Struct

Duration = Annotated[float, Meta(ge=0, extra={"unit": "duration"})]
"""Seconds. Written as ``1.5``, ``250ms``, ``10s``, ``5m``, ``2h``, ``1d`` or ``1m30s``."""

Size = Annotated[int, Meta(ge=0, extra={"unit": "size"})]
"""Bytes. Written as ``65536``, ``64KiB``, ``1MiB``, ``2GiB``, ``512Mi`` or with the decimal ``kB``, ``MB``, ``GB``."""

Share = Annotated[float, Meta(ge=0, le=1, extra={"unit": "share"})]
"""A share between 0 and 1. Written as ``0.2`` or ``20%``."""

Count = Annotated[int, Meta(ge=0)]
"""A non-negative integer."""

Positive = Annotated[int, Meta(ge=1)]
"""A positive integer."""

Address = Annotated[str, Meta(extra={"unit": "address"})]
"""Where to listen or dial: ``host:port``, ``[v6]:port`` or ``unix:/path``."""

PLAIN_NAME: Final = re.compile(r"[0-9A-Za-z_.-]{1,64}")
"""The name of a shard set or scaled service. It is restricted because it becomes part of store keys."""

_FACTORS: Final[dict[str, dict[str, float]]] = {
    "duration": {"": 1, "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600, "d": 86_400},
    "size": {"": 1, "b": 1}
    | {
        prefix + suffix: base**power
        for power, prefix in enumerate("kmgt", 1)
        for suffix, base in (("", 1000), ("b", 1000), ("i", 1024), ("ib", 1024))
    },
    "share": {"": 1, "%": 0.01},
}
_NUMBER: Final = re.compile(r"(-?[0-9]{1,18}(?:\.[0-9]{1,18})?)\s*([A-Za-zµ%]*)")
_COMPOUND_DURATION: Final = re.compile(r"(?:[0-9]{1,18}(?:\.[0-9]{1,18})?(?:[nuµm]?s|[mhd]) ?){2,7}")
BOOLEANS: Final = {"true": True, "yes": True, "on": True, "false": False, "no": False, "off": False}
"""Accepted only where the type is bool, so that `region: no` stays text."""


def quantity(text: str, unit: str) -> float | int | None:
    """Parse a number with a unit suffix, or return None if it is invalid. `unit` is duration, size or share."""
    if unit == "duration" and _COMPOUND_DURATION.fullmatch(text.strip()):
        return round(sum(float(number) * _FACTORS[unit][suffix] for number, suffix in _NUMBER.findall(text)), 9)
    match = _NUMBER.fullmatch(text.strip())
    if match is None or unit not in _FACTORS:
        return None
    factor = _FACTORS[unit].get(match.group(2).lower())
    if factor is None:
        return None
    value = float(match.group(1)) * factor
    return round(value) if unit == "size" else round(value, 9)


def with_numbers(value: Any, kind: Any) -> Any:
    """Convert quantities such as ``64KiB``, ``10s`` and ``20%`` to numbers wherever `kind` declares that unit.

    Likewise, ``yes`` and ``no`` become booleans.
    """
    if kind is bool and isinstance(value, str):
        return BOOLEANS.get(value.lower(), value)
    origin = typing.get_origin(kind)
    if origin is typing.Annotated:
        unit = next(((meta.extra or {}).get("unit", "") for meta in kind.__metadata__ if isinstance(meta, Meta)), "")
        number = quantity(value, unit) if unit and isinstance(value, str) else None
        return with_numbers(value, typing.get_args(kind)[0]) if number is None else number
    if isinstance(kind, type) and issubclass(kind, Struct) and isinstance(value, dict):
        hints = typing.get_type_hints(kind, include_extras=True)
        return {key: with_numbers(item, hints.get(key)) for key, item in value.items()}
    if isinstance(value, list) and origin in (tuple, list, set, frozenset):
        return [with_numbers(item, typing.get_args(kind)[0]) for item in value]
    if isinstance(value, dict) and origin is dict:
        return {key: with_numbers(item, typing.get_args(kind)[1]) for key, item in value.items()}
    for option in typing.get_args(kind) if origin is typing.Union or origin is types.UnionType else ():
        if option is bool and set(typing.get_args(kind)) != {bool, type(None)}:
            continue  # another member of the union may accept the text as it is
        read = with_numbers(value, option)
        if read is not value and read != value:
            return read
    return value
