"""The HTTP/2 connections to one endpoint. They are dialled by the endpoint's `Pool`, so its limits, DNS and TLS settings apply."""

from collections import OrderedDict
from functools import partial
from typing import Final

from agent.core.http.fields import Field
from agent.proxy.datapath import DataPath
from agent.proxy.http2.client import ClientSession, ClientStream
from agent.proxy.routing import endpoint as outcome
from agent.proxy.upstream.connection import TUNNEL, AttemptHandler, Multiplexer, PinnedConnections, UpstreamConnection
from agent.proxy.upstream.liveness import DROPPED, FlowWatch
from agent.proxy.upstream.pool import Pool
from agent.runtime.tls.transport import TlsTransport

STREAMS_MAX: Final = 1024
"""Streams per connection, unless the server allows fewer."""
HTTP1_MEMORY_S: Final = 300.0
"""How long an endpoint that rejected the preface is assumed to speak only HTTP/1.1."""
CLOSED_MEMORY_S: Final = 1.0
"""The same if it closed without a reply, as a restarting HTTP/2 server also does."""
SILENT_MEMORY_S: Final = 30.0
"""The same if it did not reply at all."""
PATIENCE_S: Final = 15.0
"""Extra wait for a busy server's SETTINGS. With the default connect timeout, that makes the 20 s that gRPC clients allow."""


class Http2Pool(Multiplexer):
    """Fills one connection before it opens the next. A connection is used only after the server's SETTINGS, so no request is ever
    sent to a server that does not speak HTTP/2."""

    def __init__(self, path: DataPath, pool: Pool, owner: PinnedConnections | None) -> None:
        self.path = path
        self.pool = pool
        self.owner = owner
        self.sessions: list[PooledSession] = []
        """Sessions that accept new streams."""
        self.waiting: OrderedDict[AttemptHandler, bool] = OrderedDict()
        """Attempts, and whether each may fall back to HTTP/1.1."""
        self.dialling = False

    def acquire(self, user: AttemptHandler, may_fall_back: bool, resent: bool) -> None:
        session = self._available()
        if session is not None:
            stream = ClientStream(session)
            stream.requests = 0 if resent else 1  # `Forward` resends once if a reused connection turns out to be closed
            user.on_connected(stream)
        elif self.waiting and len(self.waiting) >= self.pool.limits.pending_max:
            user.on_unreachable(outcome.LOCAL, f"{len(self.waiting)} requests already wait for a stream to {self.pool.address}")
        else:
            self.waiting[user] = may_fall_back
            self.serve_waiting()

    def forget(self, user: AttemptHandler) -> None:
        self.waiting.pop(user, None)

    def close(self) -> None:
        for session in list(self.sessions):
            session.retire()

    def _available(self) -> PooledSession | None:
        for session in self.sessions:
            if len(session.streams) < session.streams_max:
                if self.owner is None and session.used and self.path.now >= session.connection.retire_at:
                    session.retire()
                    return self._available()
                session.used = True
                session.connection.deadline = 0.0
                return session
        return None

    def serve_waiting(self) -> None:
        while self.waiting:
            session = self._available()
            if session is None:
                if not self.dialling:
                    self.dialling = True
                    self.pool.acquire(Carrier(self), fresh=True)
                return
            self.waiting.popitem(last=False)[0].on_connected(ClientStream(session))

    def on_ready(self, session: PooledSession) -> None:
        self.dialling = False
        self.pool.spoke_http2 = True
        self.pool.http1_until = 0.0
        self.sessions.append(session)
        self.serve_waiting()
        if self.pool.closed or (self.owner is not None and self.owner.closed):
            session.retire()

    def on_slow_handshake(self) -> bool:
        """The endpoint accepted the connection, but is too busy to reply. Returns whether any request keeps waiting for it."""
        pool = self.pool
        if not pool.spoke_http2:
            pool.http1_until = self.path.clock() + SILENT_MEMORY_S
        for user, may_fall_back in list(self.waiting.items()):
            if user not in self.waiting:
                continue
            if may_fall_back and not pool.spoke_http2:
                del self.waiting[user]
                pool.acquire(user)
            elif user.has_other_endpoints():
                del self.waiting[user]
                user.on_unreachable(outcome.CONNECT_FAILURE, f"HTTP/2 handshake with {pool.address} failed: timed out")
        return len(self.waiting) > 0

    def on_dial_failed(self, code: int, detail: str, http1_for_s: float) -> None:
        self.dialling = False
        if http1_for_s:
            self.pool.http1_until = self.path.clock() + http1_for_s
        waiting = list(self.waiting.items())
        self.waiting.clear()
        self.release_if_unused()
        for user, may_fall_back in waiting:
            if may_fall_back and http1_for_s:
                self.pool.acquire(user)
            else:
                user.on_unreachable(code, detail)

    def release_if_unused(self) -> None:
        """A long-lived client may visit any number of destinations."""
        if self.owner is not None and not self.sessions and not self.dialling and not self.waiting:
            self.owner.http2.pop(self.pool, None)


class PooledSession(ClientSession):
    """A connection's life in the pool: handshake, idle timeout and retirement."""

    def __init__(self, home: Http2Pool, connection: UpstreamConnection) -> None:
        super().__init__(home.path, connection)
        self.home = home
        self.streams_max = STREAMS_MAX
        self.ready = False
        self.used = False
        self.retired = False
        self.http1_for_s = CLOSED_MEMORY_S
        """Applies if the handshake fails."""
        self._watch: FlowWatch | None = None
        transport = connection.transport
        if isinstance(transport, TlsTransport) and transport.is_tunnel:
            self._watch = FlowWatch(transport, self.retire, partial(self.finish, DROPPED))

    def on_settings(self, streams_max: int) -> None:
        if streams_max >= 0:
            self.streams_max = max(1, min(streams_max, STREAMS_MAX))
        if not self.ready:
            self.ready = True
            self._on_idle()
            self.home.on_ready(self)

    def on_stream_closed(self, stream_id: int, error_code: int) -> None:
        super().on_stream_closed(stream_id, error_code)
        if not self.streams:
            self._on_idle()
        if self.home.dialling:
            self.home.serve_waiting()

    def on_goaway(self) -> None:
        self.retire()

    def retire(self) -> None:
        """Take no new streams, and close after the last one."""
        if self.retired or not self.ready:
            return
        self.retired = True
        self.home.sessions.remove(self)
        self.home.release_if_unused()
        if not self.streams:
            self._on_idle()

    def _on_idle(self) -> None:
        if not self.finished:
            self.path.wheel.arm(self.connection, self.path.clock() + self.home.pool.limits.idle_timeout_s)
            if self.retired:
                self.send_goaway(0)

    def on_finished(self, error: str) -> None:
        if self._watch is not None:
            self._watch.stop()
            self._watch = None  # breaks the reference cycle
        self.retire()
        super().on_finished(error)
        if not self.ready:
            detail = f"HTTP/2 handshake with {self.home.pool.address} failed: {error or 'the connection closed'}"
            self.home.on_dial_failed(outcome.CONNECT_FAILURE, detail, self.http1_for_s)


class Carrier(AttemptHandler):
    """Borrows a connection from the `Pool` as a tunnel, and runs a session in it."""

    def __init__(self, home: Http2Pool) -> None:
        self.home = home
        self.session: PooledSession | None = None
        self.received = False
        self.patient = True

    def wants_http2(self) -> bool:
        return True

    def on_connected(self, connection: UpstreamConnection) -> None:
        self.session = PooledSession(self.home, connection)
        connection.user = self
        connection.state = TUNNEL
        timeout_s = self.home.pool.limits.connect_timeout_s
        if timeout_s:
            self.home.path.wheel.arm(connection, self.home.path.clock() + timeout_s)
        self.session.schedule_flush()
        connection.begin_tunnel()

    def on_unreachable(self, code: int, detail: str) -> None:
        self.home.on_dial_failed(code, detail, 0.0)

    def on_tunnel_data(self, data: bytes) -> None:
        assert self.session is not None
        if not self.received and data[0] != 0:  # a SETTINGS frame begins with a zero byte
            self.session.http1_for_s = HTTP1_MEMORY_S
            self.session.finish(f"it replied {data[:24]!r}")
        self.received = True
        self.session.data_received(data)

    def on_last_tunnel_data(self, data: bytes) -> None:
        """A server that closes straight after its GOAWAY makes our next write fail, before its last frames are read."""
        session = self.session
        if session is not None and session.ready:
            session.retire()
            session.data_received(data)

    def on_writable(self) -> None:
        assert self.session is not None
        self.session.resume_writing()

    def on_tunnel_eof(self) -> None:
        assert self.session is not None
        self.session.finish("")

    def on_end(self, trailers: list[Field]) -> None:
        """`on_tunnel_eof` has finished the session."""

    def try_extend_deadline(self) -> bool:
        session = self.session
        if session is None or session.ready or not self.patient:
            return False
        self.patient = False
        if not self.home.on_slow_handshake():
            return False
        self.home.path.wheel.arm(session.connection, self.home.path.clock() + PATIENCE_S)
        return True

    def on_broken(self, code: int, detail: str) -> None:
        """The handshake or idle timeout has passed."""
        assert self.session is not None
        self.session.http1_for_s = 0.0
        self.session.finish("timed out")
