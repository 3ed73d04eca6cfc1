"""gRPC status codes and their relation to HTTP. The proxy never decodes the messages it forwards."""

from typing import Final

PREFIX_BYTES: Final = 5
"""A message starts with a flag and its length."""

OK: Final = 0
CANCELLED: Final = 1
UNKNOWN: Final = 2
DEADLINE_EXCEEDED: Final = 4
PERMISSION_DENIED: Final = 7
RESOURCE_EXHAUSTED: Final = 8
UNIMPLEMENTED: Final = 12
INTERNAL: Final = 13
UNAVAILABLE: Final = 14
DATA_LOSS: Final = 15
UNAUTHENTICATED: Final = 16
SERVER_ERRORS: Final = frozenset({UNKNOWN, DEADLINE_EXCEEDED, UNIMPLEMENTED, INTERNAL, UNAVAILABLE, DATA_LOSS})
"""The counterparts of 5xx."""

NAMES: Final[list[str]] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
]
_CODES: Final = {b"%d" % code: code for code in range(len(NAMES))}
_BY_HTTP_STATUS: Final = {
    400: INTERNAL,
    401: UNAUTHENTICATED,
    403: PERMISSION_DENIED,
    404: UNIMPLEMENTED,
    429: UNAVAILABLE,
    502: UNAVAILABLE,
    503: UNAVAILABLE,
    504: UNAVAILABLE,
}
_BY_LOCAL_STATUS: Final = {408: DEADLINE_EXCEEDED, 413: RESOURCE_EXHAUSTED, 500: INTERNAL, 504: DEADLINE_EXCEEDED}
_BY_RESET: Final = {0x7: UNAVAILABLE, 0x8: CANCELLED, 0xB: RESOURCE_EXHAUSTED, 0xC: PERMISSION_DENIED}


def is_grpc(content_type: bytes) -> bool:
    """False for gRPC-Web, which is ordinary HTTP."""
    return content_type.startswith(b"application/grpc") and (len(content_type) == 16 or content_type[16:17] in (b"+", b";"))


def parse_status(value: bytes) -> int:
    """The code in a ``grpc-status`` field."""
    return _CODES.get(value, UNKNOWN)


def status_of_http(status: int) -> int:
    """The code that clients report for a response without ``grpc-status``."""
    return _BY_HTTP_STATUS.get(status, UNKNOWN)


def status_of_failure(status: int) -> int:
    """The code for one of the agent's own errors."""
    return _BY_LOCAL_STATUS.get(status, status_of_http(status))


def status_of_reset(error_code: int) -> int:
    """The code that clients report for a RST_STREAM."""
    return _BY_RESET.get(error_code, INTERNAL)


class MessageSizes:
    """Reads the length prefixes of a stream's messages."""

    def __init__(self) -> None:
        self._prefix = b""
        self._unread = 0

    def largest_in(self, piece: bytes) -> int:
        """Return the size of the largest message whose prefix ends in the stream's next piece."""
        data = self._prefix + piece
        at = self._unread
        largest = 0
        while at + PREFIX_BYTES <= len(data):
            size = int.from_bytes(data[at + 1 : at + PREFIX_BYTES], "big")
            largest = max(largest, size)
            at += PREFIX_BYTES + size
        self._prefix = data[at:]
        self._unread = max(at - len(data), 0)
        return largest
