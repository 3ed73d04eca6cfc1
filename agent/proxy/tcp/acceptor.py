"""Takes a new connection through TLS and protocol detection, then hands it to the HTTP proxy or relays it.

If the client stays silent, the agent connects to the destination, and the side that sends first decides. Server-first protocols therefore
start quickly, and a slow HTTP client still gets the HTTP proxy.
"""

import asyncio
import math
import ssl
from collections import defaultdict
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from agent.proxy.authorization import Peer
from agent.proxy.buffer_budget import set_protocol
from agent.proxy.downstream.connection import ClientConnection
from agent.proxy.downstream.phases import BUSY, CLOSED, IDLE, ConnectionTimer
from agent.proxy.http.detection import addresses_proxy, asks_for_tunnel, client_hello, is_http, is_http2_settings
from agent.proxy.http.gateways import is_local
from agent.proxy.listener_context import INGRESS, TRANSPARENT, ListenerContext
from agent.proxy.mux.server import ServerMux
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import EndpointSpec, hash_of
from agent.proxy.routing.table import RouteTable
from agent.proxy.tcp.pipe import EARLY_BYTES_MAX, HttpScreen, PipeEnd
from agent.proxy.tcp.postgres_refusal import POSTGRES_ALPN, Next, Refusal, is_postgres
from agent.proxy.tcp.refusals import Refusals
from agent.proxy.tcp.relay import Relay, TcpStats
from agent.proxy.telemetry.counters import INBOUND
from agent.proxy.telemetry.inbound import CallerCounters
from agent.proxy.tls_contexts import MESH_ALPN, MUX_ALPN, ServerTls, WorkloadTls
from agent.proxy.upstream.dialer import DISCOVERED, Destination
from agent.proxy.upstream.liveness import note_inbound_connection
from agent.runtime.sockets import is_own_address, original_destination, reset
from agent.runtime.tls.handshake_room import HandshakeRoom
from agent.runtime.tls.transport import TlsTransport

SILENCE_S: Final = 0.025
"""How long a client may be silent before the agent connects to see whether the server sends first."""
AMBIGUOUS_S: Final = 0.25
"""How long to wait for the rest of a possible request line and, in permissive mode, for a sidecar's ClientHello."""
GRACE_S: Final = 1.0
"""How long a silent client that cannot be relayed may still start an HTTP request, which might be routed elsewhere."""
HANDSHAKE_S: Final = 10.0
_MESH_OFFER: Final = bytes([len(MESH_ALPN)]) + MESH_ALPN.encode()


class ConnectionLayer:
    """State shared by all acceptors."""

    def __init__(self) -> None:
        self.tls: ServerTls | None = None
        self.by_address: dict[str, str] = {}
        """TCP services by the addresses in their `hosts`."""
        self.stats: defaultdict[str, TcpStats] = defaultdict(TcpStats)
        self.handshakes = {"ok": 0, "failed": 0}
        self.outgoing: set[tuple[object, object]] = set()
        """Source and destination of each relay's upstream connection, to recognize one that comes back to the agent."""
        self.verifying_callers: set[str | None] = set()
        """Identities whose PostgreSQL client has rejected the agent's certificate. A reset misleads them less. None: the pod itself."""
        self.refusals = Refusals()
        self.routes_by_host = False
        """Whether a configured service takes HTTP requests by their Host header, at whatever address they arrive."""
        self._unrouted: ListenerContext | None = None

    def unrouted(self, ingress: ListenerContext) -> ListenerContext:
        """The ingress listener without routes, for ports other than the application's."""
        if self._unrouted is None:
            self._unrouted = ListenerContext(ingress.path, INGRESS, RouteTable({}), ingress.counters)
            self._unrouted.authorizer = ingress.authorizer
        return self._unrouted


class Acceptor:
    """The asyncio protocol of a connection until its protocol is known. Represents a relayed connection in `DataPath.connections`.

    An inbound connection may first go through `_read_hello` and `_start_tls`, and an outbound one through discovery. `_choose_protocol`
    then uses the configured protocol, or has `_detect` read the first bytes. It ends in `_serve_http`, `_serve_tcp` or `_multiplex`. At
    each step, `_expect` names the handler of the next input, and what to do if none comes.
    """

    def __init__(
        self, layer: ConnectionLayer, listener_context: ListenerContext, destination: tuple[str, int] | None = None, caller: str = ""
    ) -> None:
        self.layer = layer
        self.listener_context = listener_context
        self.path = listener_context.path
        self.transport: Any = None
        self.timer = ConnectionTimer(self)
        self.state = IDLE
        self._received = b""
        self._eof = False
        self._destination = destination
        self._arrival = listener_context, destination
        """The listener and destination before `_accept_inbound` refines them."""
        self._caller = caller
        """The verified identity, if this is a stream of a multiplexed connection."""
        self._service = listener_context.service
        self._detects = True
        self._peer: Peer | None = None
        self._address = ""
        self._on_input: Callable[[], None] | None = None
        self._pending: asyncio.TimerHandle | asyncio.Task[None] | None = None
        self._room: HandshakeRoom | None = None
        self._relay: Relay | None = None
        self._client: PipeEnd | None = None
        self._linked = False
        self._refusal: Refusal | None = None
        """Set once the relay has failed."""
        self._counted: CallerCounters | None = None
        """Set while an inbound connection is being relayed."""
        self._outgoing: tuple[object, object] | None = None

    # -- transport, timer and drain callbacks

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        listener_context, path = self.listener_context, self.path
        address = transport.get_extra_info("peername")
        self._address = str(address[0]) if isinstance(address, tuple) else ""
        # A connection that cannot get a 503 stays: the listener now leaves further ones in its backlog.
        if not listener_context.admit() and listener_context.plain_http:
            self._serve_http()  # responds 503
            return
        path.connections.add(self)
        if path.buffers.exhausted:
            self.limit_buffers()
        if path.client_timeouts.keep_alive > 0.0:
            path.wheel.arm(self.timer, path.clock() + path.client_timeouts.keep_alive)
        if self._destination is None and not listener_context.service and self._address and not self._caller:
            original = original_destination(transport.get_extra_info("socket"))
            if (
                original is not None
                and original not in listener_context.own_addresses
                and original != transport.get_extra_info("sockname")[:2]
            ):
                self._destination = original
        self._arrival = listener_context, self._destination
        if listener_context.kind == INGRESS:
            self._accept_inbound()
        elif listener_context.kind == TRANSPARENT:
            self._accept_outbound()
        else:
            self._serve_tcp()

    def data_received(self, data: bytes) -> None:
        self._received += data
        if self._on_input is not None:
            self._on_input()
        elif len(self._received) > EARLY_BYTES_MAX:
            self.transport.pause_reading()

    def eof_received(self) -> bool:
        self._eof = True
        if self._on_input is not None:
            self._on_input()
        return True

    def connection_lost(self, error: BaseException | None) -> None:
        if self.state != CLOSED:
            self.listener_context.counters.accepted += 1  # `ClientConnection` counts those that it takes over
            self._release()

    def pause_writing(self) -> None:
        """Nothing is written before the hand-over."""

    def resume_writing(self) -> None:
        """See `pause_writing`."""

    def on_deadline(self, now: float) -> None:
        if self._relay is not None and self._relay.server is not None and not self._received:
            return  # the destination tolerates the silence, so the agent does too
        self.transport.close()

    @property
    def idle_since(self) -> float:
        return self.timer.running_since(self.path.client_timeouts.keep_alive) if self.state == IDLE else math.inf

    def begin_drain(self) -> None:
        """Relayed connections run until the drain timeout."""
        if self.state == IDLE and not self._received:
            self.transport.close()

    def limit_buffers(self) -> None:
        self.path.buffers.limit_reads(self.transport)
        if self._client is not None and self._client.other is not None:
            self._client.other.limit_reads()

    def reauthorize(self) -> None:
        """Reset a relayed connection that the current rules deny."""
        if self._client is not None and not self._is_authorized():
            self._client.abort()

    def _expect(self, on_input: Callable[[], None] | None, delay_s: float = 0.0, on_timeout: Callable[[], None] | None = None) -> None:
        """Replace what the connection is waiting for."""
        if self._pending is not None:
            self._pending.cancel()
        self._release_room()
        self._on_input = on_input
        self._pending = self.path.loop.call_later(delay_s, self._timed_out, on_timeout) if on_timeout is not None else None

    def _release_room(self) -> None:
        if self._room is not None:
            self._room.release()
            self._room = None

    def _timed_out(self, callback: Callable[[], None]) -> None:
        # Timers run before the loop polls. After a stall, let it read what arrived in time.
        self._pending = self.path.loop.call_later(0.001, callback)

    def _release(self) -> None:
        self.state = CLOSED
        self._expect(None)
        self._drop_relay()
        if self._counted is not None:
            self._counted.open -= 1
            self._counted.seen_at = self.path.clock()
        self.listener_context.counters.open -= 1
        self.path.connections.discard(self)
        self.path.limiter.on_closed(self)
        self.path.wheel.drop(self.timer)

    def _refuse(self, reason: str) -> None:
        self._log_refusal(reason)
        self._reset()

    def _log_refusal(self, reason: str) -> None:
        destination = self._service or (EndpointSpec(*self._destination).address if self._destination else "")
        self.path.connector.log.warning(
            "connection refused", listener=self.listener_context.counters.name, client=self._address, destination=destination, reason=reason
        )

    def _reset(self) -> None:
        self._expect(None)
        if not self.transport.is_closing():
            reset(self.transport)

    def _hand_over(self, protocol: ClientConnection | PipeEnd | TlsTransport) -> None:
        transport, data, self._received = self.transport, self._received, b""
        if len(data) > EARLY_BYTES_MAX:
            transport.resume_reading()
        set_protocol(transport, protocol)
        protocol.connection_made(transport)
        if data:
            protocol.data_received(data)
        if self._eof and not transport.is_closing() and not transport.get_protocol().eof_received():
            transport.close()

    # -- outbound

    def _accept_outbound(self) -> None:
        if self._destination is None:
            self._serve_http()
            return
        if known := self.layer.by_address:
            self._service = known.get(EndpointSpec(*self._destination).address) or known.get(self._destination[0], "")
        resolve = self.path.connector.resolve
        if resolve is None or self._service:
            self._choose_protocol()
        else:
            self._pending = self.path.loop.create_task(self._discover(resolve, *self._destination))

    async def _discover(self, resolve: Callable[[str, int], Awaitable[Destination]], host: str, port: int) -> None:
        self._service = (await resolve(host, port)).service
        self._pending = None
        self._choose_protocol()

    # -- inbound

    def _accept_inbound(self) -> None:
        if not self._caller:
            note_inbound_connection(self.transport)
        authorizer, destination = self.listener_context.authorizer, self._destination
        application = self.path.clusters.get("application")
        ports = [endpoint.port for endpoint in application.endpoints] if application is not None else []
        if destination is not None and self.listener_context.counters.name == "expose":
            ports = [destination[1]]
        elif authorizer is not None and authorizer.config.all_ports and destination is not None and destination[1] not in ports:
            if not is_own_address(destination[0]):
                self._refuse("the destination is not an address of this host")
                return
            self.listener_context = self.layer.unrouted(self.listener_context)
            ports = [destination[1]]
        elif application is None:
            self._refuse("the connection was not redirected, and no application is configured")
            return
        else:
            self._service = "application"
            service, plugins = application.service, self.path.plugins
            has_http_policy = service.routes or service.rate_limits or service.shards or plugins.request_hooks or plugins.route_hooks
            self._detects = destination is not None and not has_http_policy  # a relay would bypass it
            self._destination = None
        self._peer = Peer(self._caller, self._address, ports[0] if ports else 0, https=False)
        if self._caller:
            self._peer.is_self = self._is_own_agent(self._caller)
            self._choose_protocol()
        elif authorizer is None:
            self._without_mtls()
        else:
            self._expect(self._read_hello, HANDSHAKE_S if authorizer.config.mode == "strict" else AMBIGUOUS_S, self._without_mtls)

    def _is_own_agent(self, identity: str) -> bool:
        """Whether the pod is calling itself. `Connector.hairpin` leaves no address."""
        workload = self.path.connector.workload
        return workload is not None and identity == workload.identity and (not self._address or is_own_address(self._address))

    def _is_strict(self) -> bool:
        return self.listener_context.authorizer is not None and self.listener_context.authorizer.config.mode == "strict"

    def _read_hello(self) -> None:
        hello = client_hello(self._received)
        if self._eof and not self._received and self._is_strict():
            self.transport.close()  # a load balancer's health check
        elif hello is None and not self._eof:
            return
        elif not hello or not (_MESH_OFFER in hello or self._is_strict()):
            self._without_mtls()
        elif (workload := self.path.connector.workload) is None:
            self._refuse("this agent has no certificate yet")
        else:
            self._start_tls(workload.server_context(), workload)

    def _without_mtls(self) -> None:
        if self._is_strict() and not self._is_authorized():
            self._reset()
        elif self.layer.tls is not None and self._service:
            self._start_tls(self.layer.tls.context, None)
        else:
            self._choose_protocol()

    def _start_tls(self, context: ssl.SSLContext, workload: WorkloadTls | None) -> None:
        def established(tls: TlsTransport) -> None:
            assert self._peer is not None
            self._release_room()
            identity = workload.check(tls.ssl_object.getpeercert()) if workload is not None else ""
            alpn = tls.ssl_object.selected_alpn_protocol()
            tls.is_tunnel = alpn in (MESH_ALPN, MUX_ALPN)
            self._peer = Peer(identity, self._address, self._peer.port, not tls.is_tunnel)
            self._peer.is_self = self._is_own_agent(identity)
            self.layer.handshakes["ok"] += 1
            if alpn == MUX_ALPN:
                self._multiplex(tls, identity)
                return
            self.transport = tls
            tls.set_protocol(self)
            self._choose_protocol()

        def failed(error: OSError) -> None:
            self.layer.handshakes["failed"] += 1
            level = "warning" if isinstance(error, ssl.SSLError) else "debug"
            self.path.connector.log.write(level, "TLS handshake failed", client=self._address, error=str(error))
            self.connection_lost(error)

        def start() -> None:
            if not self.transport.is_closing():
                self._hand_over(TlsTransport(context, "", established, failed))

        self._expect(None, HANDSHAKE_S, self._reset)
        self._room = HandshakeRoom(self._address, start, self._reset)
        if self._room.is_granted:
            start()

    def _multiplex(self, tls: TlsTransport, caller: str) -> None:
        self._release()
        listener_context, destination = self._arrival
        # Each stream passes the same checks as a connection, under the configuration of its time.
        accept = partial(Acceptor, self.layer, listener_context, destination, caller)
        ServerMux(listener_context, tls, accept, destination or tls.get_extra_info("sockname"), caller)

    def _is_authorized(self) -> bool:
        authorizer = self.listener_context.authorizer
        if authorizer is None or (self._peer is not None and authorizer.admits_tcp(self._peer)):
            return True
        if self._peer is not None:
            now = self.path.clock()
            self._peer.counters_in(self.path.inbound, now).deny_connection(now)
        return False

    # -- protocol detection

    def _choose_protocol(self) -> None:
        if self.transport.is_closing():
            return
        cluster = self.path.clusters.get(self._service)
        protocol = cluster.service.protocol if cluster is not None else "auto"
        if protocol == "tcp":
            self._serve_tcp()
        elif self._caller and not self._received and not self._eof and self.listener_context.excess(0) > 0:
            self._expect(self._choose_protocol)  # the calling sidecar would discard a 503 that precedes its request
        elif protocol != "auto" or not self._detects:
            self._serve_http()
        elif self._received or self._eof:
            self._detect()
        elif self._caller:
            self._expect(self._detect)  # only clients that speak first use streams
        else:
            self._expect(self._detect, SILENCE_S, self._try_server)

    def _detect(self) -> None:
        http = is_http(self._received)
        if http and self._is_for_forward_proxy():
            self._serve_tcp()
        elif http:
            self._serve_http()
        elif http is None and not self._eof:
            self._expect(self._detect, AMBIGUOUS_S, self._serve_tcp)
        elif self._is_late_hello():
            self._drop_relay()
            self._expect(self._read_hello, HANDSHAKE_S, self._serve_tcp)
            self._read_hello()
        else:
            self._serve_tcp()

    def _is_for_forward_proxy(self) -> bool:
        """Whether an intercepted connection leads to another proxy, which must get its requests as they are."""
        if self.listener_context.kind == INGRESS:  # a request with an absolute URL can still get its caller's identity
            return self._arrival[1] is not None and asks_for_tunnel(self._received)
        return self._destination is not None and addresses_proxy(self._received)

    def _is_late_hello(self) -> bool:
        """Whether a sidecar's handshake may be arriving after permissive mode stopped waiting for it."""
        if self.listener_context.authorizer is None or isinstance(self.transport, TlsTransport) or self._caller or self._eof:
            return False
        hello = client_hello(self._received)
        return hello is None or _MESH_OFFER in hello

    def _try_server(self) -> None:
        authorizer, peer = self.listener_context.authorizer, self._peer
        if authorizer is None or peer is None or authorizer.would_admit_tcp(peer):
            self._open_relay()
        elif not peer.rules:
            self._expect(self._detect, GRACE_S, self._serve_tcp)  # which logs the denial

    def _serve_http(self) -> None:
        self._release()
        connection = ClientConnection(self.listener_context)
        connection.peer = self._peer
        connection.original_destination = self._destination
        self._hand_over(connection)

    # -- relaying

    def _open_relay(self) -> None:
        path, client = self.path, self._address.encode()
        source, local = _addresses(self.transport, "peername", "sockname")
        if self._address and self.listener_context.kind != INGRESS and (source, self._destination or local) in self.layer.outgoing:
            self._refuse("the agent's own connection came back to it; check the endpoints, and exempt the agent from the redirect")
            return
        cluster: Cluster | None = path.clusters.get(self._service)
        if self._destination is not None and (cluster is None or not cluster.endpoints):
            cluster = path.passthrough.policy(*self._destination, b"", self.listener_context.kind == INGRESS).cluster
        if cluster is None:
            self._refuse("there is no destination to relay to")
            return
        key = hash_of(path.agent_id.encode() if is_local(client) else client) if cluster.service.balance.hash_on == "client" else -1
        is_unrouted_inbound = self.listener_context.kind == INGRESS and not self._service
        self._relay = Relay(path, cluster, self.layer.stats[INBOUND if is_unrouted_inbound else cluster.name], key, self._relay_changed)

    def _drop_relay(self) -> None:
        relay, self._relay = self._relay, None
        if self._outgoing is not None:
            self.layer.outgoing.discard(self._outgoing)
            self._outgoing = None
        if relay is not None:
            relay.stats.open -= self._linked
            if self._linked and relay.was_reset():
                relay.stats.reset += 1
            relay.close(self._linked)

    def _serve_tcp(self) -> None:
        self._expect(None)
        if self.transport.is_closing() or not self._is_authorized():
            self._reset()
            return
        if self._relay is None:
            self._open_relay()
        if self._relay is not None:
            is_health_check = self._eof and not self._received  # a load balancer's, which strict mode allows too
            if self._peer is not None and not is_health_check:
                self._counted = self._peer.counters_in(self.path.inbound, self.path.clock())
                self._counted.open += 1
            self.state = BUSY
            self.timer.deadline = 0.0
            client = PipeEnd(self.path, self._relay.stats.sent, self._relay_changed)
            client.watches_reset = True
            self._hand_over(client)
            self._client = client
            self._relay_changed()

    def _relay_changed(self) -> None:
        relay, client = self._relay, self._client
        if relay is None:
            return
        server = relay.server
        if server is not None and self._outgoing is None and self.listener_context.kind != INGRESS:
            self._outgoing = _addresses(server.transport, "sockname", "peername")
            self.layer.outgoing.add(self._outgoing)
        if client is None:
            if self.state == IDLE:
                self._server_went_first(relay)
        elif client.closed:
            if client.screen is not None and client.screen.tripped:
                self._refuse("malformed HTTP with an identity header")
            self.connection_lost(None)
        elif relay.error and client.is_open():
            self._report_failure(relay, client)
        elif server is not None and not self._linked:
            self._linked = True
            relay.stats.relayed += 1
            relay.stats.open += 1
            if self._counted is not None:
                self._counted.connections.ok += 1
            if self.listener_context.authorizer is not None:
                client.screen = HttpScreen(server)
            if self._destination is not None and self.layer.refusals.checks_servers:
                self._follow_service(self._destination)
                server.on_end = partial(self._server_ended, self._destination, client, server)
            client.link(server)

    def _follow_service(self, destination: tuple[str, int]) -> None:
        if (cluster := self.path.clusters.get(self._service)) is not None:
            self.layer.refusals.follow_service(destination, cluster)

    def _server_ended(self, destination: tuple[str, int], client: PipeEnd, server: PipeEnd) -> None:
        if not is_postgres(client.greeting, server.greeting):
            return
        self.layer.refusals.add_postgres_port(destination[1])
        self._follow_service(destination)
        if self.listener_context.kind != INGRESS and not client.eof and not client.closed:
            self.layer.refusals.report_hangup(destination)

    def _report_failure(self, relay: Relay, client: PipeEnd) -> None:
        """Reset the client, unless it turns out to be PostgreSQL's. Runs again whenever it sends more."""
        caller = self._peer.identity if self._peer is not None else None
        if self._refusal is None:
            workload = None if caller in self.layer.verifying_callers else self.path.connector.workload
            self._refusal = Refusal(relay.error, workload.refusal_context if workload is not None else None)
            relay.stats.failed += 1
            if self._counted is not None:
                self._counted.connections.failed += 1
            self._log_refusal(relay.error)
        if self._destination is not None and self._depends_on_destination(relay, client.early):
            self.layer.refusals.report_down(self._destination)
        reply, step = self._refusal.respond(client.early)
        if self._refusal.was_distrusted:
            self.layer.verifying_callers.add(caller)
        if step is Next.RESET or (step is Next.READ and client.eof):
            self._reset()
            return
        self.transport.write(reply)
        if step is Next.CLOSE:
            self.transport.close()
        else:
            self._expect(None, HANDSHAKE_S if self._refusal.sent_bytes else AMBIGUOUS_S, self._reset)

    def _depends_on_destination(self, relay: Relay, sent: bytes) -> bool:
        """Whether the agent can serve nothing at the connection's original address until a server listens there."""
        if not relay.found_no_server or not sent.strip():  # such as `echo > /dev/tcp/...`, which may be checking a port for HTTP
            return False
        if is_http(sent) and not addresses_proxy(sent):  # a slow client. The agent can retry others, serve them or wake the service
            return False
        if self.listener_context.kind == INGRESS:
            return not self._service
        may_retry_as_http = client_hello(sent) != b"" and POSTGRES_ALPN not in sent
        if may_retry_as_http and self.layer.routes_by_host:
            return False
        cluster = self.path.clusters.get(self._service)
        if cluster is None:
            return True
        if self._service in self.layer.by_address.values():  # no server may ever listen at a configured address
            return False
        return cluster.failover is None and all(endpoint.origin in DISCOVERED for endpoint in cluster.endpoints)

    def _server_went_first(self, relay: Relay) -> None:
        server = relay.server
        if relay.error or (server is not None and not server.early and (server.eof or server.closed)):
            if self._destination is not None and self._destination[1] == 80:
                self._drop_relay()  # an idle HTTP client
            else:
                self._expect(self._detect, GRACE_S, self._serve_tcp)
        elif server is not None and is_http2_settings(server.early):
            self._drop_relay()
        elif server is not None and server.early:
            self._serve_tcp()


def _addresses(transport: asyncio.BaseTransport, source: str, destination: str) -> tuple[object, object]:
    return (transport.get_extra_info(source) or ())[:2], (transport.get_extra_info(destination) or ())[:2]
