"""The calling sidecar's shared connections: opens them when streams need them, and gives busy streams on lossy links their own."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from time import monotonic, time
from typing import Any, Final

from agent.proxy.buffer_budget import BufferBudget
from agent.proxy.mux.client import ClientMux, address_text
from agent.proxy.mux.stream import MuxStream
from agent.proxy.tls_contexts import MUX_ALPN
from agent.runtime.shielding import shielded
from agent.runtime.tls.transport import TlsTransport

UNSHARED_S: Final = 60.0
"""How long an address that cannot share connections is not asked again."""
UNSHARED_MAX: Final = 4096
REFUSALS_MAX: Final = 3
MOVED_MAX: Final = 128
"""Connections that carry one moved stream each. Each needs memory for TLS at both ends."""
MOVE_DIAL_S: Final = 10.0

Key = tuple[str, int, str]
"""Host, port and expected identity."""
Dial = Callable[[Any], Awaitable[None]]
"""Connects a protocol over mTLS."""


class _Refusal:
    """In place of the protocol that would get a connection which cannot be shared."""

    def connection_made(self, transport: TlsTransport) -> None:
        transport.abort()

    def connection_lost(self, error: BaseException | None) -> None:
        pass


class _Negotiation:
    """The protocol of a new mTLS connection until ALPN shows whether the peer can share it."""

    def __init__(self, protocol: Any, start: Callable[[TlsTransport], ClientMux]) -> None:
        self._protocol = protocol
        self._start = start
        self.session: ClientMux | None = None

    def connection_made(self, transport: TlsTransport) -> None:
        if transport.ssl_object.selected_alpn_protocol() == MUX_ALPN:
            self.session = self._start(transport)
        else:
            transport.set_protocol(self._protocol)
            self._protocol.connection_made(transport)


class MuxPool:
    """This agent's shared connections, by destination."""

    def __init__(self, buffers: BufferBudget) -> None:
        self.streams_max = 1
        self._buffers = buffers
        self._sessions: dict[Key, list[ClientMux]] = {}
        self._dialling: dict[Key, asyncio.Future[OSError | None]] = {}
        self._unshared: dict[Key, float] = {}
        self._moves: dict[MuxStream, asyncio.Task[None]] = {}
        """The streams whose own connections are being opened."""
        self._moved: list[ClientMux] = []

    def may_share(self, key: Key) -> bool:
        return self.streams_max > 1 and (key not in self._unshared or monotonic() > self._unshared[key])

    async def connect(self, protocol: Any, key: Key, context: object, dial: Dial) -> bool:
        """Connect the protocol, or return False if the destination turns out not to share connections. Raises OSError.

        `context` is the TLS context that `dial` would use: connections from an older one retire.
        """
        refusals = 0
        while self.may_share(key):
            session = self._available(key, context)
            dialling = self._dialling.get(key)
            if session is None and dialling is not None:
                error = await shielded(dialling)
                if error is not None:
                    raise type(error)(*error.args)
                continue
            if session is None:
                session = await self._dial(protocol, key, dial)
                if session is None:
                    return True
            if await session.open(protocol):
                return True
            session.retire()
            refusals += 1
            if refusals == REFUSALS_MAX:
                raise ConnectionRefusedError("the other sidecar refused the stream")
        return False

    def _available(self, key: Key, context: object) -> ClientMux | None:
        for session in list(self._sessions.get(key, [])):
            if session.context is not context or time() > session.expires or session.closed:
                session.retire()
            elif len(session.streams) < min(session.streams_max, self.streams_max):
                return session
        return None

    async def _dial(self, protocol: Any, key: Key, dial: Dial) -> ClientMux | None:
        """None if the peer does not multiplex, in which case the protocol has the whole connection."""
        done = self._dialling[key] = asyncio.get_running_loop().create_future()
        negotiation = _Negotiation(protocol, partial(self._start, key))
        failure: OSError | None = None
        try:
            await dial(negotiation)
            session = negotiation.session
            if session is None:
                self._stop_sharing(key)
                return None
            await session.greeted.wait()
            if session.closed:  # TLS 1.3 reports a rejected client certificate only now
                raise ConnectionResetError(f"the other sidecar closed the connection: {session.error or 'no reason given'}")
            self._register(key, session, dial)
            return session
        except OSError as error:
            failure = error
            raise
        except asyncio.CancelledError:
            if negotiation.session is not None:
                negotiation.session.fail("timed out")
            raise
        finally:
            del self._dialling[key]
            done.set_result(failure)

    def _start(self, key: Key, transport: TlsTransport) -> ClientMux:
        return ClientMux(transport, self._buffers, partial(self._remove, key))

    def _register(self, key: Key, session: ClientMux, dial: Dial) -> None:
        # A different address means a layer-4 balancer, such as a ClusterIP, which needs many connections to spread the load.
        if session.streams_max > 1 and session.reached == address_text(session.peername):
            self._sessions.setdefault(key, []).append(session)
            if session.number != 0:
                session.on_congested = partial(self._start_move, key, dial)
        else:
            self._stop_sharing(key)
            session.loop.call_soon(session.retire)  # after the caller has opened its stream

    def _stop_sharing(self, key: Key) -> None:
        if len(self._unshared) >= UNSHARED_MAX:
            self._unshared.clear()
        self._unshared[key] = monotonic() + UNSHARED_S

    def _remove(self, key: Key, session: ClientMux) -> None:
        sessions = self._sessions.get(key, [])
        if session in sessions:
            sessions.remove(session)
            if not sessions:
                del self._sessions[key]

    # -- connections for single streams

    def _start_move(self, key: Key, dial: Dial, session: ClientMux, stream: MuxStream) -> None:
        if stream in self._moves or stream.stream_id in session.moves or self._buffers.exhausted:
            return
        self._moved = [other for other in self._moved if not other.closed]
        if len(self._moved) + len(self._moves) < MOVED_MAX:
            self._moves[stream] = session.loop.create_task(self._move(key, dial, session, stream))

    async def _move(self, key: Key, dial: Dial, session: ClientMux, stream: MuxStream) -> None:
        """The stream goes on meanwhile, and stays where it is if anything fails."""
        negotiation = _Negotiation(_Refusal(), partial(self._start, key))
        try:
            async with asyncio.timeout(MOVE_DIAL_S):
                await dial(negotiation)
                if negotiation.session is not None:
                    await negotiation.session.greeted.wait()
        except OSError:
            pass  # the target then has no number
        finally:
            del self._moves[stream]
        target = negotiation.session
        if target is None:
            return
        if target.number == 0 or target.closed or stream.gone or session.closed:
            target.close()
            return
        self._moved.append(target)
        session.move(stream, target)
