"""The response header with which a sidecar reports that a request never reached its application, so that the caller may resend it.

An application may relay its own dependency's error, headers included, after it has processed the request. The value therefore names the
connection on which the sidecar sent it, and means nothing on any other.
"""

from hashlib import blake2s
from typing import Final

HEADER: Final = b"x-pilotfish-undelivered"


def connection_tag(caller: object) -> bytes:
    """The header's value on a connection from this socket address. Empty for a Unix socket, whose callers have no address."""
    if not isinstance(caller, tuple):
        return b""
    host, port = caller[:2]
    host = host.removeprefix("::ffff:")  # how a dual-stack listener sees an IPv4 caller
    digest = blake2s(f"{host} {port}".encode(), digest_size=8)
    return digest.hexdigest().encode()
