"""Dials peers through a regional gateway's tunnel (`network.redirects`).

A redirected connection starts with one line that lists the regions its data may cross. The gateway removes that line. A tunnel that does
not enforce it passes it on, and the peer then refuses the connection.
"""

import asyncio
import os
import socket
from typing import Final

import msgspec

from agent.core.host_port import Place
from agent.runtime import outbound

REDIRECTS: Final[dict[Place, Place]] = {}
"""Maps a peer's address to the tunnel that every transport of this process dials first."""
HEADER_PREFIX: Final = b"PILOTFISH-VIA/1 "
HEADER_BYTES_MAX: Final = 4096


def parse_header(line: bytes) -> frozenset[str] | None:
    """The permitted relays, or None for any. Raises ValueError."""
    if not line.startswith(HEADER_PREFIX) or len(line) > HEADER_BYTES_MAX:
        raise ValueError("the header is missing or too long")
    try:
        relays: frozenset[str] | None = msgspec.json.decode(line.removeprefix(HEADER_PREFIX), type=frozenset[str] | None)
    except msgspec.DecodeError as error:
        raise ValueError(str(error)) from None
    return relays


async def open_tunnel(tunnel: Place, relays: frozenset[str] | None) -> socket.socket:
    """A connected socket, ready for the peer handshake or TLS. Raises OSError."""
    transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *await outbound.address(*tunnel))
    if transport.is_closing():
        raise ConnectionResetError("the gateway closed the connection")
    try:
        descriptor = transport.get_extra_info("socket").fileno()
        os.write(descriptor, HEADER_PREFIX + msgspec.json.encode(relays) + b"\n")  # fits a new socket's buffer
        return socket.socket(fileno=os.dup(descriptor))
    finally:
        transport.abort()
