"""Extracts a routing key from a request's header, cookie, query parameter or path segment."""

from http.cookies import SimpleCookie
from typing import Final

from agent.core.http.head import RequestHead
from agent.core.http.parameters import cookie_value, query_value, raw_query_value
from agent.proxy.routing.spelling import plain_spelling

HEADER: Final = 0
COOKIE: Final = 1
QUERY: Final = 2
PATH: Final = 3
CLIENT: Final = 4
_KINDS: Final = {"header": HEADER, "cookie": COOKIE, "query": QUERY, "path": PATH, "client": CLIENT}
_HERE: Final = b"{key}"
_COOKIES: Final = SimpleCookie()


def hash_source(hash_on: str, head: RequestHead, caller: bytes) -> bytes | None:
    """Return the part of a request that `hash_on` or `split_on` names."""
    kind, _, name = hash_on.partition(":")
    if kind == "header":
        return head.get(name.lower().encode("latin-1"))
    if kind == "cookie":
        return cookie_value(head, name.encode("latin-1"))
    return head.path if kind == "path" else caller


def key_problem(source: str) -> str:
    """Return the error in a key source specification, or an empty string if it is valid."""
    kind, _, name = source.partition(":")
    if kind not in _KINDS or (kind == "client") == bool(name):
        return f"found {source!r}, expected header:NAME, cookie:NAME, query:NAME, path:/PATTERN/{{key}} or client"
    if kind == "path" and (not name.startswith("/") or name.split("/").count("{key}") != 1):
        return f"found {source!r}, expected a path with one part {{key}}, such as path:/carts/{{key}}"
    return ""


class KeySource:
    """Extracts a request's key from the first configured source that has one. The caller handles ``client``."""

    def __init__(self, places: tuple[str, ...]) -> None:
        self._sources: list[tuple[int, bytes, list[bytes]]] = []
        for source in places:
            kind, _, name = source.partition(":")
            spelled = (name.lower() if kind == "header" else name).encode("latin-1")
            self._sources.append((_KINDS[kind], spelled, spelled.split(b"/") if kind == "path" else []))

    def of(self, head: RequestHead) -> bytes | None:
        """Return the request's key in its plain spelling, or None."""
        value = self._find(head, decoded=True)
        return None if value is None else plain_spelling(value)

    def as_sent(self, head: RequestHead) -> bytes | None:
        """Return the key undecoded, as a set hashes it while its map is `raw`."""
        return self._find(head, decoded=False)

    def _find(self, head: RequestHead, *, decoded: bool) -> bytes | None:
        for kind, name, pattern in self._sources:
            if kind == HEADER:
                value = head.get(name)
            elif kind == COOKIE:
                value = _unquoted(cookie_value(head, name)) if decoded else cookie_value(head, name)
            elif kind == QUERY:
                value = query_value(head.target, name) if decoded else raw_query_value(head.target, name)
            else:
                value = _part(head.path.split(b"/"), pattern) or (_loose_part(head.path, pattern) if decoded else None)
            if value:
                return value
        return None


def _unquoted(cookie: bytes | None) -> bytes | None:
    """Python's cookie libraries quote a value that has a character such as ``@``, and write some in octal."""
    if cookie is None or not cookie.startswith(b'"'):
        return cookie
    return _COOKIES.value_decode(cookie.decode("latin-1"))[0].encode("latin-1", "replace")


def _loose_part(path: bytes, pattern: list[bytes]) -> bytes | None:
    """Like `_part`, for servers that ignore escapes, case and repeated slashes in a route."""
    parts = [part for part in path.split(b"/") if part]
    wanted = [part for part in pattern if part]
    for index in range(min(len(parts), len(wanted))):
        if wanted[index] != _HERE and plain_spelling(parts[index]).lower() == plain_spelling(wanted[index]).lower():
            parts[index] = wanted[index]
    return _part(parts, wanted)


def _part(parts: list[bytes], pattern: list[bytes]) -> bytes | None:
    """Return the path segment at ``{key}`` if the path starts with the pattern. ``*`` matches any segment."""
    if len(parts) < len(pattern):
        return None
    found: bytes | None = None
    for index in range(len(pattern)):
        wanted = pattern[index]
        if wanted == _HERE:
            found = parts[index]
        elif wanted != b"*" and wanted != parts[index]:
            return None
    return found
