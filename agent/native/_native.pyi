import ssl
from collections.abc import Callable, Iterable
from typing import Any, Self

# sockets.c

class Poller:
    """An epoll instance. The event loop calls `poll` when `fd` is readable."""

    fd: int

    def __new__(cls, call_soon: Callable[..., object], on_error: Callable[[BaseException], None], /) -> Self: ...
    def poll(self) -> None:
        """Read every ready socket, send the held writes, and run the deferred callbacks."""

    def defer(self, callback: Callable[[], None], /) -> None:
        """Call back at the end of the current batch, or outside one in the loop's next iteration. Exceptions go to `on_error`."""

class Socket:
    """Uses a transport's descriptor, which must stay open until `detach`. Calls the owner's `on_eof()` and `on_error(error)`."""

    receiver: Callable[[bytes], None]
    is_watched: bool

    def __new__(cls, poller: Poller, fd: int, transport: Any, owner: Any, /) -> Self: ...
    def detach(self) -> None:
        """Stop using the descriptor, and drop any held write. Later writes go to the transport."""

    def watch(self) -> bool:
        """Start reading. Returns False if detached, or if the kernel has no room for another watch."""

    def unwatch(self) -> None: ...
    def write(self, data: Any, /) -> None: ...
    def writelines(self, pieces: Iterable[Any], /) -> None: ...
    def flush(self) -> None:
        """Send the held write now."""

# tls.c

def link_openssl(path: str, connection_type: type, error_type: type[ssl.SSLError], /) -> None:
    """Find OpenSSL through the `_ssl` extension at this path. Raises OSError."""

class TlsRecords:
    is_ended: bool
    """The peer sent close_notify, or there is an `error`."""
    error: ssl.SSLError | None

    def __new__(cls, connection: object, context: ssl.SSLContext, /) -> Self: ...
    def decrypt(self, data: bytes, splits: bool, /) -> list[bytes]:
        """The plaintext of the records that `data` completes. With `splits`, a large write of the peer tends to be a piece of its own."""

    def encrypt(self, *pieces: Any) -> bytes:
        """Any pending output, such as an alert, and then the pieces. Each starts a record. Raises SSLError."""

    def shut_down(self) -> None:
        """Add close_notify to the pending output."""

# http2_*.c

def link_nghttp2(path: str, error_type: type[Exception], unindexed_type: type, /) -> None:
    """Find libnghttp2 in the ngh2 extension at this path. Raises OSError."""

Http2Engine: type
"""Has the interface of `agent.proxy.http2.engine.PortableEngine`."""
