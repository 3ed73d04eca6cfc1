"""libnghttp2, through the native module (`agent/native/http2.h`) or else the ngh2 binding. This is the only module that imports ngh2.

The native engine calls the libnghttp2 inside the pinned ngh2 package, so both parse frames with the same code and limits. If that package
does not export the library's functions, the binding is used. One difference is visible: the native engine passes on part of a DATA frame,
where the binding waits for its end.
"""

import sys
from collections.abc import Callable
from typing import Any, Final

import ngh2

from agent import native
from agent.proxy.http2.whitespace import allow_outer_whitespace

Headers = list[tuple[bytes, bytes]]
Event = tuple[int, int, Any, int]
"""A kind, a stream id, a payload and a number."""

HEADERS: Final = 0
"""A request, or an informational or final response: its fields, and whether it ends the stream."""
DATA: Final = 1
"""The bytes of any number of frames, and whether they end the stream."""
TRAILERS: Final = 2
STREAM_CLOSED: Final = 3
"""The number is the error code."""
WINDOW_UPDATED: Final = 4
SETTINGS: Final = 5
"""Whether the frame was empty, and the peer's limit of streams or -1."""
SETTINGS_ACKNOWLEDGED: Final = 6
PING: Final = 7
PING_ACKNOWLEDGED: Final = 8
GOAWAY: Final = 9
CLOSED: Final = 10
"""The connection has ended after a GOAWAY: its debug data and error code."""

EngineError: Final = ngh2.NGH2Error
_SIGNALS: Final[dict[object, int]] = {
    ngh2.WindowUpdated: WINDOW_UPDATED,
    ngh2.SettingsAcknowledged: SETTINGS_ACKNOWLEDGED,
    ngh2.PingReceived: PING,
    ngh2.PingAcknowledged: PING_ACKNOWLEDGED,
    ngh2.GoAwayReceived: GOAWAY,
}
_NEVER_INDEXED: Final[object] = ngh2.NeverIndexedHeader
_NEW_TUPLE: Final[Callable[..., object]] = tuple.__new__


def append_unindexed(headers: list[Any], name: bytes, value: bytes) -> None:
    """Add a field that stays out of the HPACK table."""
    headers.append(_NEW_TUPLE(_NEVER_INDEXED, (name, value)))  # skips the named tuple's interpreted constructor


def whitespace_patch_works() -> bool:
    """Whether a patched server accepts a field value that ends in a space. It costs one request in memory."""
    client = ngh2.Connection(ngh2.Role.CLIENT)
    server = ngh2.Connection(ngh2.Role.SERVER, ngh2.Configuration(auto_window_update=False))
    request = [(b":method", b"GET"), (b":scheme", b"http"), (b":authority", b"self-test"), (b":path", b"/"), (b"text", b"space ")]
    try:
        allow_outer_whitespace(server)
        client.initiate_connection()
        server.initiate_connection()
        client.send_request(request, end_stream=True)
        server.receive_data(client.data_to_send())
    except ngh2.NGH2Error, AttributeError:
        return False
    return any(isinstance(event, ngh2.RequestReceived) and request[-1] in event.headers for event in server.events())


class PortableEngine:
    """One connection, without I/O. Methods raise `EngineError` if their stream or the connection no longer allows them."""

    def __init__(self, server: bool, streams_max: int, header_bytes_max: int, resets_burst: int, resets_per_s: int) -> None:
        config = ngh2.Configuration(
            auto_window_update=False,
            max_inbound_header_list_size=header_bytes_max,
            max_inbound_header_count=header_bytes_max // 32,
            max_send_header_block_length=header_bytes_max,
            max_continuations=header_bytes_max // 16_384,
            stream_reset_rate_limit=(resets_burst, resets_per_s),
        )
        role = ngh2.Role.SERVER if server else ngh2.Role.CLIENT
        connection = self._connection = ngh2.Connection(role, config)
        if _PATCHES_WHITESPACE:
            allow_outer_whitespace(connection)
        if server:
            connection.initiate_connection({ngh2.Setting.MAX_CONCURRENT_STREAMS: streams_max})
        else:
            connection.initiate_connection({ngh2.Setting.ENABLE_PUSH: 0})
        self.receive: Callable[[bytes], None] = connection.receive_data
        self.data_to_send: Callable[[int | None], bytes] = connection.data_to_send
        """Takes a size, or None for everything. Returns less only if no more can be sent now."""
        self.queued: Callable[[int | None], int] = connection.queued_body_size
        """The body bytes of a stream, or with None of all streams, that wait to be sent."""
        self.send_informational: Callable[[int, Headers], None] = connection.send_informational_response
        self.send_data: Callable[[int, bytes], None] = connection.send_data
        self.acknowledge: Callable[[int, int], None] = connection.acknowledge_received_data
        """Takes a size and a stream id."""
        self.reset: Callable[[int, int], None] = connection.reset_stream

    def events(self) -> list[Event]:
        events: list[Event] = []
        for event in self._connection.events():
            if isinstance(event, ngh2.DataReceived):
                events.append((DATA, event.stream_id, event.data, int(event.end_stream)))
            elif isinstance(event, (ngh2.RequestReceived, ngh2.ResponseReceived)):
                events.append((HEADERS, event.stream_id, event.headers, int(event.end_stream)))
            elif isinstance(event, ngh2.StreamClosed):
                events.append((STREAM_CLOSED, event.stream_id, None, event.error_code))
            elif isinstance(event, ngh2.TrailersReceived):
                events.append((TRAILERS, event.stream_id, event.headers, 1))
            elif isinstance(event, ngh2.InformationalResponseReceived):
                events.append((HEADERS, event.stream_id, event.headers, 0))
            elif isinstance(event, ngh2.SettingsReceived):
                events.append((SETTINGS, 0, not event.settings, event.settings.get(ngh2.Setting.MAX_CONCURRENT_STREAMS, -1)))
            elif isinstance(event, ngh2.ConnectionClosed):
                events.append((CLOSED, 0, event.debug_data, event.error_code))
            elif type(event) in _SIGNALS:
                events.append((_SIGNALS[type(event)], 0, None, 0))
        return events

    def wants_write(self) -> bool:
        return self._connection.want_write

    def has_credit(self, stream_id: int) -> bool:
        """Whether the peer's windows would admit more of the stream's body."""
        try:
            return self._connection.remote_window_size > 0 and self._connection.stream_remote_window_size(stream_id) > 0
        except ngh2.NGH2Error:
            return False

    def send_request(self, headers: Headers, end: bool) -> int:
        return self._connection.send_request(headers, end_stream=end)

    def send_response(self, stream_id: int, headers: Headers, end: bool) -> None:
        self._connection.send_response(stream_id, headers, end_stream=end)

    def send_end(self, stream_id: int, trailers: Headers) -> None:
        if trailers:
            self._connection.send_trailers(stream_id, trailers)
        else:
            self._connection.end_stream(stream_id)

    def set_window(self, stream_id: int, size: int) -> None:
        """Set a stream's receive window, or with the id 0 the connection's."""
        self._connection.set_local_window_size(size, stream_id=stream_id)

    def send_empty_settings(self) -> None:
        self._connection.update_settings({})

    def send_ping(self) -> None:
        self._connection.ping()

    def send_shutdown_notice(self) -> None:
        self._connection.send_shutdown_notice()

    def send_goaway(self, last_stream_id: int) -> None:
        self._connection.send_goaway(last_stream_id=last_stream_id)


def native_engine(module: Any) -> Any:
    """The module's class with the interface of `PortableEngine`, or None if this build of ngh2 hides its library."""
    try:
        module.link_nghttp2(sys.modules["ngh2._core"].__file__, ngh2.NGH2Error, ngh2.NeverIndexedHeader)
    except OSError:
        return None
    return module.Http2Engine


_PATCHES_WHITESPACE: Final[bool] = whitespace_patch_works()
_NATIVE: Final[Any] = native.load()
Engine: Final[Any] = (_NATIVE and native_engine(_NATIVE)) or PortableEngine
