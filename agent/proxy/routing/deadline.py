"""Deadlines that clients send along: ``X-Request-Timeout-Ms``, and the ``grpc-timeout`` form (gRPC over HTTP/2, Requests)."""

import re
from typing import Final

from agent.core.http.head import RequestHead

_LINES: Final = re.compile(rb"(\r\n(?:X-Request-Timeout-Ms|grpc-timeout): )(\d+)(?=[m\r])")
_GRPC_VALUE_MAX: Final = 99_999_999
_UNIT_S: Final[dict[int, float]] = dict(zip(b"HMSmun", (3600.0, 60.0, 1.0, 1e-3, 1e-6, 1e-9), strict=True))


def deadline_of(head: RequestHead) -> float | None:
    """Return the client's timeout in seconds, the shorter one if both headers are present, or None without a valid one."""
    best: float | None = None
    value = head.get(b"x-request-timeout-ms")
    if value is not None and value.isdigit() and len(value) <= 9:
        best = int(value) / 1000.0
    value = head.get(b"grpc-timeout")
    seconds = _grpc_seconds(value) if value is not None else -1.0
    return seconds if seconds >= 0.0 and (best is None or seconds < best) else best


def _grpc_seconds(value: bytes) -> float:
    """Up to eight digits and a unit. Negative if malformed."""
    if not 2 <= len(value) <= 9 or value[-1] not in _UNIT_S:
        return -1.0
    number = 0
    for index in range(len(value) - 1):
        digit = value[index] - 48
        if not 0 <= digit <= 9:
            return -1.0
        number = number * 10 + digit
    return number * _UNIT_S[value[-1]]


def deadline_lines(head: RequestHead, left_s: float) -> bytes:
    """Serialize the remaining time, at least 1 ms, for the upstream in the formats that the client used."""
    left_ms = max(1, int(left_s * 1000.0))
    lines = b"" if head.grpc and head.get(b"x-request-timeout-ms") is None else b"X-Request-Timeout-Ms: %d\r\n" % left_ms
    if head.get(b"grpc-timeout") is not None:
        value = b"%dm" % left_ms if left_ms <= _GRPC_VALUE_MAX else b"%dS" % min(left_ms // 1000, _GRPC_VALUE_MAX)
        lines += b"grpc-timeout: %b\r\n" % value
    return lines


def with_less_time(wire: bytes, spent_s: float) -> bytes:
    """Subtract the time spent on earlier attempts from the `deadline_lines` in a serialized head."""
    spent_ms = int(spent_s * 1000.0)
    return _LINES.sub(lambda found: found.group(1) + b"%d" % max(1, int(found.group(2)) - spent_ms), wire)
