"""Passes a response through the plugins' filters, on its way to one client.

Responses from upstream and from the cache meet where the exchange has serialized their head, so filtering starts there. The cache and
the token meter therefore see the original. A stream is filtered event by event. Any other body is held back with its head, so that a
fault can still become an error response.
"""

from collections.abc import Callable, Iterable
from typing import Final

from agent.core.http.fields import Field
from agent.core.http.head import parse_response_head
from agent.hooks import Event, ResponseFilter, ResponseView
from agent.hooks.events import JsonLines, stream_format
from agent.proxy import flags
from agent.proxy.exchange import Exchange
from agent.proxy.plugins.host import RequiredPluginFault
from agent.proxy.plugins.inflater import BodyTooLarge, Inflater, UnreadableBody
from agent.proxy.plugins.record import LoadedPlugin
from agent.proxy.sink import Failure
from agent.runtime.byte_budget import Use, shared_budget

_FIELDS_MAX: Final = 65_536
"""The upstream's limit has already been applied."""
_OF_THE_ORIGINAL: Final = frozenset(
    {b"content-length", b"content-encoding", b"accept-ranges", b"content-md5", b"digest", b"content-digest", b"repr-digest"}
)


class NoRoom(Exception):
    """Other bodies occupy the memory."""


_PROBLEMS: Final = (RequiredPluginFault, UnreadableBody, BodyTooLarge, NoRoom)


class FilteredResponse:
    """Implements `agent.proxy.interfaces.BodyFilter`. Once it has failed or is closed, it discards its input."""

    def __init__(self, exchange: Exchange, filters: list[tuple[LoadedPlugin, ResponseFilter]]) -> None:
        self._exchange: Exchange | None = exchange
        self._host = exchange.path.plugins
        self._filters = filters
        self._bytes_max = 0
        self._head = b""
        self._fields: list[Field] = []
        self._inflater = Inflater(None)
        self._stream: JsonLines | None = None
        self._body = bytearray()
        self._claim = shared_budget().take(Use.PLUGIN_RESPONSE, 0)

    def begin(self) -> None:
        exchange = self._exchange
        if exchange is None:
            return
        describes_body = not exchange.bodyless or (exchange.head.method == b"HEAD" and exchange.status not in (204, 304))
        try:
            if not describes_body or exchange.preflight_only or not self._begin(exchange):
                self._detach(exchange)
        except _PROBLEMS as problem:
            self._fail(exchange, problem)

    def _begin(self, exchange: Exchange) -> bool:
        """Take the head from the exchange. Returns False, and leaves it there, if there is no body to filter."""
        self._head, exchange.pending, exchange.answered = exchange.pending, b"", False
        head = parse_response_head(self._head, exchange.head.method, _FIELDS_MAX)
        self._fields = head.fields
        response = ResponseView(head.fields, head.status, exchange.is_from_cache())
        self._stream = stream_format(response.header("content-type") or "")
        self._filters = [(entry, one) for entry, one in self._filters if self._applies(entry, one, response)]
        if not self._filters:
            exchange.pending, exchange.answered = self._head, True
            return False
        if exchange.bodyless:  # HEAD must not describe the original, which GET does not return
            exchange.pending, exchange.answered = self._changed_head(exchange, None), True
            return False
        self._bytes_max = min(one.bytes_max for _, one in self._filters)
        self._inflater = Inflater(head.get(b"content-encoding"))
        if self._stream is not None:
            exchange.pending, exchange.answered = self._changed_head(exchange, None), True
        elif head.content_length > self._bytes_max:
            raise BodyTooLarge
        return True

    def _applies(self, entry: LoadedPlugin, one: ResponseFilter, response: ResponseView) -> bool:
        if self._stream is None and type(one).on_body is ResponseFilter.on_body:
            return False
        return self._host.checked_call(entry, one.selects, bool, response) is not False

    def feed(self, piece: bytes) -> bytes:
        exchange = self._exchange
        if exchange is None:
            return b""
        try:
            if self._stream is None:
                self._body += piece
                self._hold(len(self._body))
                return b""
            items = self._stream.feed(self._inflater.feed(piece, self._bytes_max))
            self._hold(self._stream.held_bytes)
            return self._filter_stream(self._stream, items)
        except _PROBLEMS as problem:
            self._fail(exchange, problem)
            return b""

    def end(self, trailers: list[Field]) -> None:
        exchange = self._exchange
        if exchange is None:
            return
        try:
            rest = self._filter_body(exchange) if self._stream is None else self._end_stream(self._stream)
        except _PROBLEMS as problem:
            self._fail(exchange, problem)
            return
        self._detach(exchange)
        if rest:
            exchange.send_piece(rest)
        exchange.send_end(trailers)

    def close(self) -> None:
        self._exchange = None
        self._body = bytearray()
        self._claim.release()

    def _detach(self, exchange: Exchange) -> None:
        exchange.body_filter = None
        self.close()

    def _hold(self, size: int) -> None:
        if size > self._bytes_max:
            raise BodyTooLarge
        if size <= self._claim.size:
            self._claim.resize(size)
        elif not self._claim.grow(size - self._claim.size):
            raise NoRoom

    def _fail(self, exchange: Exchange, problem: Exception) -> None:
        if isinstance(problem, RequiredPluginFault):
            failure = Failure(500, flags.PLUGIN, str(problem))
        elif isinstance(problem, NoRoom):
            failure = Failure(503, flags.OVERFLOW, "no room for another response that a plugin filters", 1.0)
        else:
            reason = f"it exceeds {self._bytes_max} bytes" if isinstance(problem, BodyTooLarge) else str(problem)
            failure = Failure(502, flags.PLUGIN, f"a plugin cannot filter the response: {reason}")
        exchange.cancel_upstream()
        exchange.on_abort(failure)

    # -- a whole body

    def _filter_body(self, exchange: Exchange) -> bytes:
        """Give the exchange its head, and return the body. An unchanged response keeps its encoding and validators."""
        received = bytes(self._body)
        body = original = self._inflater.whole(received, self._bytes_max)
        for entry, one in self._filters if original else ():
            result = self._host.checked_call(entry, one.on_body, bytes, body)
            body = body if result is None else result
        exchange.pending = self._head if body == original else self._changed_head(exchange, len(body))
        exchange.answered = True
        return received if body == original else body

    def _changed_head(self, exchange: Exchange, length: int | None) -> bytes:
        """Return the head for a changed body, whose length may be unknown."""
        fields = [field for field in self._fields if field.name not in _OF_THE_ORIGINAL]
        framing: list[bytes] = []
        had_length = any(field.name == b"content-length" for field in self._fields)
        if had_length and not exchange.bodyless:  # any other framing suits every length
            if length is not None:
                framing = [b"Content-Length: %d" % length]
            elif exchange.head.minor == 1:
                framing = [b"Transfer-Encoding: chunked"]
                exchange.chunked_out = True
            else:
                fields = [field for field in fields if field.name != b"connection"]
                framing = [b"Connection: close"]
                exchange.keep = False
        lines = [b"ETag: W/" + field.value.removeprefix(b"W/") if field.name == b"etag" else field.line for field in fields]
        status_line = self._head.partition(b"\r\n")[0]
        return b"\r\n".join([status_line, *lines, *framing, b"\r\n"])

    # -- a stream

    def _filter_stream(self, stream: JsonLines, items: list[Event | bytes]) -> bytes:
        return b"".join([item if isinstance(item, bytes) else self._filter_events(stream, [item], 0) for item in items])

    def _filter_events(self, stream: JsonLines, events: list[Event], first: int) -> bytes:
        """Pass events through the filters from that index on, and serialize the result."""
        for entry, one in self._filters[first:]:
            inputs, events = events, []
            for event in inputs:
                result = self._events_from(stream, entry, one.on_event, event)
                events += [event] if result is None else result
        return b"".join(map(stream.encode, events))

    def _events_from(self, stream: JsonLines, entry: LoadedPlugin, hook: Callable[..., object], *args: object) -> list[Event] | None:
        """Returns None if an optional plugin has failed."""
        result: Iterable[Event] | None = self._host.checked_call(entry, hook, list, *args)
        try:
            for event in result or ():
                stream.encode(event)  # so that an invalid event counts against the plugin that made it
        except Exception as error:
            self._host.reject(entry, hook.__name__, error)
            return None
        return None if result is None else list(result)

    def _end_stream(self, stream: JsonLines) -> bytes:
        rest = self._filter_stream(stream, stream.end())
        for index, (entry, one) in enumerate(self._filters):
            rest += self._filter_events(stream, self._events_from(stream, entry, one.flush) or [], index + 1)
        return rest
