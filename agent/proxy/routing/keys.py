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
        self._kinds: list[int] = []
        self._names: list[bytes] = []
        self._paths: list[list[bytes]] = []
        for source in places:
            kind, _, name = source.partition(":")
            self._kinds.append(_KINDS[kind])
            self._names.append(name.lower().encode("latin-1") if kind == "header" else name.encode("latin-1"))
            self._paths.append(name.encode("latin-1").split(b"/") if kind == "path" else [])

    def of(self, head: RequestHead) -> bytes | None:
        """Return the request's key in its plain spelling, or None."""
        for index in range(len(self._kinds)):
            kind = self._kinds[index]
            value: bytes | None
            if kind == HEADER:
                value = head.get(self._names[index])
            elif kind == COOKIE:
                value = _unquoted(cookie_value(head, self._names[index]))
            elif kind == QUERY:
                value = query_value(head.target, self._names[index])
            else:
                value = _part(head.path.split(b"/"), self._paths[index]) or _loose_part(head.path, self._paths[index])
            if value:
                return plain_spelling(value)
        return None

    def as_sent(self, head: RequestHead) -> bytes | None:
        """Return the key undecoded, as a set hashes it while its map is `raw`."""
        for index in range(len(self._kinds)):
            kind = self._kinds[index]
            value: bytes | None
            if kind == HEADER:
                value = head.get(self._names[index])
            elif kind == COOKIE:
                value = cookie_value(head, self._names[index])
            elif kind == QUERY:
                value = raw_query_value(head.target, self._names[index])
            else:
                value = _part(head.path.split(b"/"), self._paths[index])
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
