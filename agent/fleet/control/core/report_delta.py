"""Delta encoding of agent reports, section by section.

A report is a dictionary of JSON-like values. Nested dictionaries are compared down to `DEPTH_MAX`; other changed values are sent
whole. The receiver either reconstructs the sender's exact report or requests a full one with `FullReportRequest`.
"""

from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta, Struct

from agent.fleet.control.core.messages import Report

DEPTH_MAX: Final = 4
VALUE_DEPTH_MAX: Final = 16
GATHERED_BYTES_MAX: Final = 1024 * 1024
"""A full report is requested after this many bytes of deltas, so a sender cannot grow the receiver's state without bound."""

ReportState = dict[str, Any]


class Delta(Struct, frozen=True, array_like=True, gc=False):
    """Replaced values, nested deltas and deleted keys."""

    values: dict[str, Any] = {}
    parts: dict[str, Delta] = {}
    gone: Annotated[tuple[str, ...], Meta(max_length=65_536)] = ()


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder()
_deltas = msgspec.json.Decoder(Delta)


def plain(value: Any) -> Any:
    """Return a JSON round-trip copy: tuples become lists, structs dicts and NaN null. Raises TypeError if it cannot be encoded."""
    try:
        return _decoder.decode(_encoder.encode(value))
    except (ValueError, OverflowError, RecursionError) as error:  # UnicodeError is a ValueError
        raise TypeError(str(error)) from None


def _is_deep(value: Any, levels: int = VALUE_DEPTH_MAX) -> bool:
    """Whether the value is nested too deeply to display safely."""
    if isinstance(value, dict):
        return not levels or any(_is_deep(inner, levels - 1) for inner in value.values())
    if isinstance(value, list):
        return not levels or any(isinstance(inner, dict | list) and _is_deep(inner, levels - 1) for inner in value)
    return False


def same(one: Any, other: Any) -> bool:
    """Compare values and types. 1, 1.0 and True differ in JSON."""
    if type(one) is not type(other):
        return False
    if isinstance(one, dict):
        return one.keys() == other.keys() and all(same(value, other[key]) for key, value in one.items())
    if isinstance(one, list):
        return len(one) == len(other) and all(map(same, one, other, strict=False))
    return bool(one == other)


def difference(old: ReportState, new: ReportState, depth: int = DEPTH_MAX) -> Delta | None:
    """Return the delta from `old` to `new`, or None if they are equal."""
    values: dict[str, Any] = {}
    parts: dict[str, Delta] = {}
    for key, value in new.items():
        before = old.get(key)
        if key not in old:
            values[key] = value
        elif depth > 1 and isinstance(value, dict) and isinstance(before, dict) and value and before:
            part = difference(before, value, depth - 1)
            if part is not None:
                parts[key] = part
        elif not same(before, value):
            values[key] = value
    deleted = tuple(key for key in old if key not in new)
    return Delta(values, parts, deleted) if values or parts or deleted else None


def apply(picture: ReportState, delta: Delta) -> None:
    """Apply a delta in place. Raises ValueError if it does not fit, which leaves `picture` unusable."""
    if any(map(_is_deep, delta.values.values())):
        raise ValueError("a value that is nested too deeply")
    for key, part in delta.parts.items():
        inner = picture.get(key)
        if not isinstance(inner, dict):
            raise ValueError(f"a part of {key[:80]!r}, which is no dictionary here")
        apply(inner, part)
    for key in delta.gone:
        picture.pop(key, None)
    picture.update(delta.values)


class DeltaEncoder:
    """The sender's side."""

    def __init__(self) -> None:
        self._last_sent: ReportState = {}
        self._number = 0

    def begin_again(self) -> None:
        """Make the next report a full one, after a reconnect or at the receiver's request."""
        self._last_sent = {}
        self._number = 0

    def report(self, picture: ReportState) -> Report | None:
        """Return the report to send, or None if nothing changed. `picture` is retained, so pass a private copy (`plain`)."""
        delta = difference(self._last_sent, picture)
        if delta is None and self._number:
            return None
        self._last_sent = picture
        self._number += 1
        return Report(self._number, _encoder.encode(delta or Delta()))


class DeltaDecoder:
    """The receiver's side."""

    __slots__ = ("_gathered_bytes", "_number", "picture")

    def __init__(self) -> None:
        self.picture: ReportState = {}
        self._number = 0
        self._gathered_bytes = 0

    def take(self, report: Report, size_bytes: int) -> bool:
        """Apply a report. Return False if a full one is needed, because this one does not fit or the delta limit is reached."""
        if report.number == 1:
            self.picture = {}
            self._gathered_bytes = 0
        elif report.number != self._number + 1 or not self._number:
            self._number = 0  # if the next full report is lost, the delta after it must not be applied to this state
            return False
        else:
            self._gathered_bytes += size_bytes
            if self._gathered_bytes > GATHERED_BYTES_MAX:
                self._number = 0
                return False
        try:
            apply(self.picture, _deltas.decode(report.changes))
        except ValueError, RecursionError:  # msgspec.DecodeError is a ValueError
            self._number = 0
            return False
        self._number = report.number
        return True
