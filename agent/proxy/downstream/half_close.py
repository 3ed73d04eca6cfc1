"""Detects whether a half-closed client is still waiting for its response or has disconnected.

TCP reports both as EOF, and work for a departed client, such as model inference, can be expensive. Only a write distinguishes them, because
a fully closed socket responds with a reset. After a delay, the agent therefore sends bytes that the response needs anyway: the status
line's version, or a leading zero of the next chunk size. A waiting client still sees a normal response.
"""

from typing import Any, Final

from agent.proxy.exchange import Exchange
from agent.proxy.reply import Downstream
from agent.runtime.sockets import is_down
from agent.runtime.timer_wheel import Timed

PROBE_DELAY_S: Final = 1.0
"""Delay before probing. Most responses arrive sooner."""
POLL_S: Final = 0.5
VERSION: Final = b"HTTP/1.1"
"""The prefix of every response that the agent sends."""


class PrefixSentTransport:
    """Wraps a client transport to which the next response's HTTP version was already written."""

    def __init__(self, exchange: Exchange) -> None:
        self.exchange = exchange
        self.transport: Any = exchange.transport

    def write(self, data: bytes) -> None:
        """Write the response without its version prefix, and restore the original transport."""
        self.exchange.transport = self.transport
        self.transport.write(data[len(VERSION) :])

    def writelines(self, pieces: list[bytes]) -> None:
        """Like `write`. The first chunk contains the version."""
        self.exchange.transport = self.transport
        self.transport.writelines([pieces[0][len(VERSION) :], *pieces[1:]])


def waits(connection: Downstream, timer: Timed, exchange: Exchange) -> bool:
    """Handle a half-close after a complete request. Returns whether to keep the connection, and arms `timer` to probe it."""
    if exchange.head.upgrade:
        return False  # the client could never send on this WebSocket
    if exchange.head.method != b"CONNECT" and not exchange.explain_requested and not connection.writing_paused:
        path = connection.path
        path.wheel.arm(timer, path.clock() + PROBE_DELAY_S)
    return True


def probe(connection: Downstream, timer: Timed, exchange: Exchange, now: float) -> None:
    """Send the probe bytes once, then poll for a connection reset."""
    transport = connection.transport
    if is_down(transport):
        transport.abort()
        return
    if not connection.probe_sent:
        if not exchange.answered:
            connection.probe_sent = True
            exchange.transport = PrefixSentTransport(exchange)
            transport.write(VERSION)
        elif exchange.chunked_out and not exchange.pending and not exchange.bodyless:
            connection.probe_sent = True
            transport.write(b"0")
    connection.path.wheel.arm(timer, now + POLL_S)
