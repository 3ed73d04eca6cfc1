"""Reads a request's query parameters and cookies."""

from urllib.parse import unquote_to_bytes

from agent.core.http.head import RequestHead


def raw_parameters(target: bytes) -> list[tuple[bytes, bytes]]:
    """The names and values in a request target's query, in order and not decoded."""
    parameters = []
    for pair in target.partition(b"?")[2].split(b"&"):
        if pair:
            name, _, value = pair.partition(b"=")
            parameters.append((name, value))
    return parameters


def raw_query_value(target: bytes, name: bytes) -> bytes | None:
    """The value of the first parameter whose name is spelled exactly so, not decoded."""
    for raw_name, value in raw_parameters(target):
        if raw_name == name:
            return value
    return None


def query_value(target: bytes, name: bytes) -> bytes | None:
    """The decoded value of the first parameter that has this name once decoded."""
    for raw_name, value in raw_parameters(target):
        if _decoded(raw_name) == name:
            return _decoded(value)
    return None


def _decoded(text: bytes) -> bytes:
    return unquote_to_bytes(text.replace(b"+", b" "))


def cookie_value(head: RequestHead, name: bytes) -> bytes | None:
    """The value of the request's first cookie of this name."""
    for line in head.all(b"cookie"):
        for pair in line.split(b";"):
            key, _, value = pair.strip().partition(b"=")
            if key == name:
                return value
    return None
