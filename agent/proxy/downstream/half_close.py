"""Whether a client that has closed its side still waits for its answer, or has left.

TCP says the same of both, and what is worked at for somebody who has left (a model's answer, say) may be dear. Only octets tell them apart:
where nobody reads any more the client's machine resets the connection. So a client that has closed its side, and gets nothing for a
while, is sent the beginning of what it will get in any case: the version in the status line, or a zero before the size of the next
chunk. Whoever waits sees nothing of it.
"""

from typing import Any, Final

from agent.proxy.exchange import Exchange
from agent.proxy.reply import Downstream
from agent.runtime.sockets import is_down
from agent.runtime.timer_wheel import Timed

PATIENCE_S: Final = 1.0
"""Most answers are there sooner than this, and nothing has to be asked."""
LOOK_S: Final = 0.5
VERSION: Final = b"HTTP/1.1"
"""Each response of ours begins with it."""


class PrefixSentTransport:
    """The client's transport, to which the version of the next response has been written."""

    def __init__(self, exchange: Exchange) -> None:
        self.exchange = exchange
        self.transport: Any = exchange.transport

    def write(self, data: bytes) -> None:
        """The rest of a message that begins with the version."""
        self.exchange.transport = self.transport
        self.transport.write(data[len(VERSION) :])

    def writelines(self, pieces: list[bytes]) -> None:
        """As `write`; the first piece has the version."""
        self.exchange.transport = self.transport
        self.transport.writelines([pieces[0][len(VERSION) :], *pieces[1:]])


def waits(connection: Downstream, timer: Timed, exchange: Exchange) -> bool:
    """The client has closed its side, having sent its whole request: whether to go on. If so, `look` comes when `timer` is over."""
    if exchange.head.upgrade:
        return False  # a WebSocket to which the client can never say anything
    if exchange.head.method != b"CONNECT" and not exchange.why and not connection.writing_paused:
        path = connection.path
        path.wheel.arm(timer, path.clock() + PATIENCE_S)
    return True


def look(connection: Downstream, timer: Timed, exchange: Exchange, now: float) -> None:
    """Ask by octets, once; from then on see whether they were refused."""
    transport = connection.transport
    if is_down(transport):
        transport.abort()
        return
    if not connection.asked:
        if not exchange.answered:
            connection.asked = True
            exchange.transport = PrefixSentTransport(exchange)
            transport.write(VERSION)
        elif exchange.chunked_out and not exchange.pending and not exchange.bodyless:
            connection.asked = True
            transport.write(b"0")
    connection.path.wheel.arm(timer, now + LOOK_S)
