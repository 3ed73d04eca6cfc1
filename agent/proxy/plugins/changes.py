"""Validates and merges the changes that plugins make to a request."""

from collections.abc import Iterable, Mapping
from typing import Final, Protocol

from agent.core.http.fields import Field, make_field
from agent.core.http.head import RequestHead
from agent.hooks import REQUEST_RESERVED, RESPONSE_RESERVED, Answer, RequestChanges, RequestView
from agent.proxy.body_tap import BodyTap
from agent.proxy.plugins.record import LoadedPlugin

_REQUEST_RESERVED: Final = frozenset(name.encode("ascii") for name in REQUEST_RESERVED)
_RESPONSE_RESERVED: Final = frozenset(name.encode("ascii") for name in RESPONSE_RESERVED)


def request_fields(headers: Mapping[str, str]) -> list[Field]:
    """Convert a plugin's request headers to fields. Raises ValueError for an invalid or reserved header; wrong types also raise."""
    return _fields(headers, _REQUEST_RESERVED)


def response_fields(headers: Mapping[str, str]) -> list[Field]:
    """Like `request_fields`, for response headers."""
    return _fields(headers, _RESPONSE_RESERVED)


def _fields(headers: Mapping[str, str], reserved: frozenset[bytes]) -> list[Field]:
    found = []
    for name, value in headers.items():
        field = make_field(name.encode("latin-1"), value.encode("latin-1"))
        if field.name in reserved:
            raise ValueError(f"header {name} can only be set by the agent")
        found.append(field)
    return found


def names(headers: Iterable[str]) -> frozenset[bytes]:
    """Normalize header names to remove. Raises TypeError for a bare string, which would be iterated by character."""
    if isinstance(headers, str):
        raise TypeError(f"remove_headers: found {headers!r:.80}, expected a tuple such as ({headers!r:.80},)")
    return frozenset([name.lower().encode("latin-1") for name in headers])


def changed_head(head: RequestHead, fields: list[Field], removed: frozenset[bytes]) -> RequestHead:
    """Return a modified copy of the head, which may be shared. The parsed authority, framing and upgrade are preserved."""
    dropped = removed | {field.name for field in fields}
    kept = [field for field in head.fields if field.name not in dropped]
    kept.extend(fields)
    flags = 0
    for field in kept:
        flags |= field.flags
    fresh = RequestHead(head.minor, kept, flags, head.method, head.target)
    fresh.authority = head.authority
    fresh.host = head.host
    fresh.absolute = head.absolute
    fresh.chunked = head.chunked
    fresh.http2 = head.http2
    fresh.grpc = head.grpc
    fresh.upgrade = head.upgrade
    fresh.content_length = head.content_length
    fresh.keep_alive = head.keep_alive
    return fresh


class Decision:
    """The combined result of all plugins for one request."""

    __slots__ = ("answer", "body_bytes_max", "cache_suffix", "fields", "head", "reason", "removed", "service", "view", "wants")

    def __init__(self, head: RequestHead) -> None:
        self.head = head
        """The request head with the changes so far."""
        self.answer: tuple[int, list[tuple[bytes, bytes]], bytes] | None = None
        """The status, headers and body of a plugin's direct response."""
        self.reason = ""
        self.fields: list[Field] = []
        self.removed: frozenset[bytes] = frozenset()
        self.service = ""
        self.cache_suffix = b""
        self.body_bytes_max = 0
        self.wants: list[tuple[LoadedPlugin, int]] = []
        """Plugins that requested the body, each with its size limit."""
        self.view: RequestView | None = None

    def take_answer(self, answer: Answer) -> None:
        """Record a plugin's response. Raises ValueError or TypeError if it is invalid."""
        status, body = answer.status, answer.body
        if not isinstance(status, int) or not 200 <= status <= 599:
            raise ValueError(f"answered with status {status!r}, expected 200 to 599")
        if not isinstance(body, bytes):
            raise TypeError(f"answered with a body of type {type(body).__name__}, expected bytes")
        fields = [(field.line.partition(b":")[0], field.value) for field in response_fields(answer.headers)]
        self.reason = str(answer.reason)
        self.answer = (status, fields, body)

    def take_changes(self, entry: LoadedPlugin, changes: RequestChanges, services: Mapping[str, object]) -> bool:
        """Merge a plugin's changes and return whether headers changed. On ValueError or TypeError, nothing is applied."""
        fields = request_fields(changes.set_headers)
        removed = names(changes.remove_headers)
        if reserved := removed & _REQUEST_RESERVED & _FRAMING:
            raise ValueError(f"header {sorted(reserved)[0].decode()} can only be removed by the agent")
        if changes.service and changes.service not in services:
            raise ValueError(f"chose the service {changes.service!r}, which is not configured")
        suffix = b"\x00" + changes.cache_key.encode("utf-8") if changes.cache_key else b""
        limit, wanted = int(changes.body_bytes_max), int(changes.copy_body_bytes)
        self.service = changes.service or self.service
        self.cache_suffix += suffix
        if limit > 0 and (self.body_bytes_max == 0 or limit < self.body_bytes_max):
            self.body_bytes_max = limit
        if wanted >= 0:
            self.wants.append((entry, wanted))
        if not fields and not removed:
            return False
        self.head = changed_head(self.head, fields, removed)
        replaced = removed | {field.name for field in fields}
        self.fields = [field for field in self.fields if field.name not in replaced] + fields
        self.removed |= removed
        return True


_FRAMING: Final = frozenset({b"host", b"connection", b"proxy-connection", b"content-length", b"transfer-encoding", b"upgrade", b"te"})


COPIES_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit on all in-flight body copies together, because per-request limits do not bound the total."""


class BodyReceiver(Protocol):
    """Delivers complete request bodies to plugins, and holds the total size of all copies."""

    copied: int

    def request_body(self, entry: LoadedPlugin, view: RequestView, body: bytes | None, /) -> None: ...


class BodyCopy(BodyTap):
    """Buffers a streaming request body for plugins, up to the largest requested limit and within the shared budget."""

    __slots__ = ("_held", "_host", "_most", "_no_room", "_pieces", "_size", "_view", "_wants")

    def __init__(self, host: BodyReceiver, view: RequestView, wants: list[tuple[LoadedPlugin, int]]) -> None:
        self._host = host
        self._view = view
        self._wants = wants
        self._most = max(limit for _, limit in wants)
        self._pieces: list[bytes] = []
        self._size = 0
        self._held = 0
        """Bytes charged to `PluginHost.copied`."""
        self._no_room = False

    def release(self) -> None:
        """Release the buffered body."""
        self._host.copied -= self._held
        self._held = 0
        self._pieces = []

    def add(self, piece: bytes) -> None:
        self._size += len(piece)
        if self._size > self._most or self._no_room:
            self.release()
        elif self._host.copied + len(piece) > COPIES_BYTES_MAX:
            self._no_room = True
            self.release()
        else:
            self._pieces.append(piece)
            self._held += len(piece)
            self._host.copied += len(piece)

    def end(self) -> None:
        """Deliver the complete body to the plugins."""
        body = b"".join(self._pieces)
        self.release()
        for entry, limit in self._wants:
            if self._no_room and self._size <= limit:
                entry.count("bodies_without_room", 1)
            self._host.request_body(entry, self._view, body if self._size <= limit and not self._no_room else None)
