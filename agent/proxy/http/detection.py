"""Recognizes protocols by their first bytes. Functions return None while they need more."""

import re
from typing import Final

LINE_BYTES_MAX: Final = 8192
TLS_RECORD_BYTES_MAX: Final = 16_384
_REQUEST_LINE: Final = re.compile(rb"(?:\r\n)?[!-~]{1,64} [^\n]* HTTP/(?:1\.[01]|2\.0)\r?\n")
_REQUEST_START: Final = re.compile(rb"(?:\r\n)?(?:GET|HEAD|POST|PUT|PATCH|DELETE|OPTIONS) (?:/|http://)[^\n]*")
_ABSOLUTE_FORM: Final = re.compile(rb"(?:\r\n)?[!-~]{1,64} [A-Za-z][A-Za-z0-9+.-]*://")
_PLAUSIBLE: Final = re.compile(rb"(?:\r\n?)?(?:[A-Z][A-Z_-]{0,63}(?: [ -~]*\r?)?)?")


def is_http(data: bytes) -> bool | None:
    """Whether a client is sending HTTP/1 or the HTTP/2 preface."""
    data = data[:LINE_BYTES_MAX]
    if _REQUEST_LINE.match(data) or _REQUEST_START.fullmatch(data):
        return True
    return None if len(data) < LINE_BYTES_MAX and _PLAUSIBLE.fullmatch(data) else False


def asks_for_tunnel(data: bytes) -> bool:
    """Whether an HTTP client's first request is a CONNECT."""
    return data.removeprefix(b"\r\n").startswith(b"CONNECT ")


def addresses_proxy(data: bytes) -> bool:
    """Whether an HTTP client takes the server for a forward proxy (RFC 9112 sections 3.2.2 and 3.2.3)."""
    return asks_for_tunnel(data) or _ABSOLUTE_FORM.match(data) is not None


def is_http2_settings(data: bytes) -> bool:
    """Whether a server's greeting is the SETTINGS frame, which HTTP/2 servers may send before the client's preface."""
    return data[:1] == b"\0" and data[3:9] == b"\x04\0\0\0\0\0"


def client_hello(data: bytes) -> bytes | None:
    """The first record of a TLS handshake, or empty bytes for another protocol."""
    if not b"\x16\x03".startswith(data[:2]):
        return b""
    if len(data) < 5:
        return None
    length = data[3] << 8 | data[4]
    if length > TLS_RECORD_BYTES_MAX:
        return b""
    return data[: 5 + length] if len(data) >= 5 + length else None
