"""Distinguishes programs on this host from remote callers whose traffic a proxy forwards over loopback."""

import asyncio
import os
import socket
import struct
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from aiohttp import web

PROXY_HEADERS: Final = ("Forwarded", "Via", "X-Forwarded-For", "X-Real-IP")
_PEER_CREDENTIALS: Final = struct.Struct("3i")


async def is_local_caller(request: web.Request) -> bool:
    """Whether another process on this host sent the request. A TCP relay in another process cannot be detected."""
    transport = request.transport
    if transport is None or any(name in request.headers for name in PROXY_HEADERS):
        return False
    listener, peer = transport.get_extra_info("sockname"), transport.get_extra_info("peername")
    if not isinstance(listener, tuple):
        return _unix_peer_pid(transport.get_extra_info("socket")) != os.getpid()
    # Other loopback sources mark forwarded traffic, such as Istio's 127.0.0.6.
    if not peer or not ip_address(peer[0]).is_loopback or peer[0] not in ("127.0.0.1", listener[0]):
        return False
    forwarded = await asyncio.to_thread(_opened_by_this_process, peer[1], listener[1])
    return not forwarded and not transport.is_closing()  # the search misses a socket that was closed meanwhile


def _unix_peer_pid(connection: socket.socket) -> int:
    if hasattr(socket, "SO_PEERCRED"):
        return int(_PEER_CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_CREDENTIALS.size))[0])
    return connection.getsockopt(0, 2)  # macOS: SOL_LOCAL, LOCAL_PEERPID


def _opened_by_this_process(source_port: int, target_port: int) -> bool:
    """Searching the open sockets covers every proxy, tunnel and relay, at no cost to their traffic.

    Descriptors are borrowed, because closing a duplicate would release this process's POSIX locks on the file.
    """
    for name in os.listdir("/dev/fd"):
        with suppress(OSError):
            borrowed = socket.socket(fileno=int(name))
            try:
                is_ip = borrowed.family in (socket.AF_INET, socket.AF_INET6)
                if is_ip and borrowed.getsockname()[1:2] == (source_port,) and borrowed.getpeername()[1:2] == (target_port,):
                    return True
            finally:
                borrowed.detach()
    return False
