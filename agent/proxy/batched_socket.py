"""Moves busy connections from the event loop's reads and writes to the native module's (`agent/native/sockets.c`).

uvloop accepts, connects and closes every socket, and reads it at first. A busy socket moves to the module's epoll instance, which uvloop
watches as one descriptor. It returns when it half-closes, or when the buffer budget limits its reads.

The module holds at most 16 KiB for a socket, for at most 64 other sockets' reads. Larger writes, and bytes that the kernel does not take,
go to uvloop's transport, so queueing and backpressure are the same in both builds.
"""

import asyncio
from functools import partial
from typing import Any, Final

from agent import native

USES_BEFORE_ATTACHING: Final = 8
"""Reads or writes. A connection that ends sooner would not repay the system calls that attach it."""

_NATIVE: Final[Any] = native.load()
_POLLERS: Final[dict[asyncio.AbstractEventLoop, Any]] = {}


def start_batching(loop: asyncio.AbstractEventLoop) -> None:
    """Let the loop's `batched` connections use the native module, if there is one."""
    if _NATIVE is None or loop in _POLLERS:
        return
    for closed in [known for known in _POLLERS if known.is_closed()]:
        del _POLLERS[closed]
    poller = _NATIVE.Poller(loop.call_soon, partial(_report_callback_error, loop))
    loop.add_reader(poller.fd, poller.poll)
    _POLLERS[loop] = poller


def _report_callback_error(loop: asyncio.AbstractEventLoop, error: BaseException) -> None:
    loop.call_exception_handler({"message": "Exception in a deferred callback", "exception": error})


def batched(protocol: Any) -> Any:
    """The protocol to give the event loop for a new connection."""
    return BatchedSocket(protocol) if len(_POLLERS) > 0 else protocol


def loop_transport(transport: Any) -> Any:
    """The event loop's own transport. It does the reading for as long as it has a protocol other than the one that `batched` returned."""
    return transport.release() if isinstance(transport, BatchedSocket) else transport


def after_reads(loop: asyncio.AbstractEventLoop) -> Any:
    """`loop.call_soon`, or a cheaper equivalent that calls back at the end of the current batch of reads."""
    poller = _POLLERS.get(loop)
    return loop.call_soon if poller is None else poller.defer


class BatchedSocket:
    """The protocol of the event loop's transport, and the transport of the protocol above.

    The event loop reads the socket until it has been busy, and again once it begins to close. In between, the socket is attached to the
    native poller, which may hold a small write until the end of a batch. Every method that could reveal that flushes first.
    """

    def __init__(self, protocol: Any) -> None:
        self._protocol: Any = protocol
        self._transport: Any = None
        self._socket: Any = None
        """The native `Socket`, while attached."""
        self._reads = 0
        self._writes = 0
        self._error: BaseException | None = None
        self._is_ending = False

    # -- protocol

    def connection_made(self, transport: Any) -> None:
        self._transport = transport
        self._protocol.connection_made(self)

    def data_received(self, data: bytes) -> None:
        self._reads += 1
        if self._reads == USES_BEFORE_ATTACHING:
            self._reads = 0
            # Not at once: a cancelled `create_connection` may be about to close the descriptor without calling `connection_lost`.
            asyncio.get_running_loop().call_soon(self._attach)
        self._protocol.data_received(data)

    def eof_received(self) -> bool:
        self._is_ending = True
        return bool(self._protocol.eof_received())

    def connection_lost(self, error: BaseException | None) -> None:
        self._is_ending = True
        self._detach()
        try:
            self._protocol.connection_lost(self._error or error)
        finally:
            self._protocol = None
            self._error = None

    def pause_writing(self) -> None:
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        self._protocol.resume_writing()

    # -- attaching

    def _attach(self) -> None:
        transport = self._transport
        poller = _POLLERS.get(asyncio.get_running_loop())
        if poller is None or self._is_ending or transport.get_protocol() is not self or not transport.is_reading():
            return
        fd = transport.get_extra_info("socket").fileno()
        self._socket = _NATIVE.Socket(poller, fd, transport, self)
        self._socket.receiver = self._protocol.data_received
        transport.pause_reading()
        self.resume_reading()

    def _flush(self) -> None:
        if self._socket is not None:
            self._socket.flush()

    def _detach(self) -> None:
        """Drops a held write."""
        if self._socket is not None:
            self._socket.detach()
            self._socket = None

    def release(self) -> Any:
        """Let the event loop read and write again, and return its transport."""
        self._flush()
        was_reading = self._socket is not None and self._socket.is_watched
        self._detach()
        if was_reading:
            self._transport.resume_reading()
        return self._transport

    # -- called by the native module

    def on_eof(self) -> None:
        self._flush()
        self._detach()
        if not self.is_closing() and not self.eof_received():
            self.close()

    def on_error(self, error: BaseException) -> None:
        """The socket failed, or the protocol raised an exception."""
        self._detach()
        if not self.is_closing():
            self._error = error
        self._transport.abort()
        if not isinstance(error, OSError):
            context = {"message": "Fatal error on transport", "exception": error, "protocol": self._protocol}
            asyncio.get_running_loop().call_exception_handler(context)

    # -- transport

    def write(self, data: Any) -> None:
        if self._socket is not None:
            self._socket.write(data)
            return
        self._transport.write(data)
        self._writes += 1
        if self._writes == USES_BEFORE_ATTACHING:  # such as a client that only receives a stream of events
            asyncio.get_running_loop().call_soon(self._attach)

    def writelines(self, pieces: Any) -> None:
        if self._socket is None:
            self._transport.writelines(pieces)
        else:
            self._socket.writelines(pieces)

    def pause_reading(self) -> None:
        if self._socket is None:
            self._transport.pause_reading()
        else:
            self._socket.unwatch()

    def resume_reading(self) -> None:
        if self._socket is None or not self._socket.watch():
            self.release().resume_reading()

    def is_reading(self) -> bool:
        return bool(self._transport.is_reading() if self._socket is None else self._socket.is_watched)

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        self._is_ending = True
        self.release().write_eof()

    def close(self) -> None:
        self._flush()
        self._detach()
        self._transport.close()

    def abort(self) -> None:
        self._flush()
        self._detach()
        self._transport.abort()

    def is_closing(self) -> bool:
        return bool(self._transport.is_closing())

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol
        if self._socket is not None:
            self._socket.receiver = protocol.data_received

    def get_protocol(self) -> Any:
        return self._protocol

    def get_write_buffer_size(self) -> int:
        self._flush()
        return int(self._transport.get_write_buffer_size())

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._transport.set_write_buffer_limits(high, low)

    def get_extra_info(self, name: str, default: object = None) -> Any:
        if name == "socket":
            self._flush()
        return self._transport.get_extra_info(name, default)
