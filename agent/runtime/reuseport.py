"""Hands a listening port to another process without losing connections (SO_REUSEPORT, Linux).

Closing a socket resets the connections in its accept queue, so a filter first steers new connections to another socket in the group.
A socket cannot query its own index, so a probe connection verifies the filter.
"""

import ctypes
import socket
import struct
from collections.abc import Callable
from typing import Final

_SO_ATTACH_REUSEPORT_CBPF: Final = 51
_SO_DETACH_REUSEPORT_BPF: Final = 68
_RETURN_CONSTANT: Final = 0x06
"""BPF_RET | BPF_K of <linux/filter.h>."""
_INDEXES: Final = (1, 0)
"""Socket indexes to try. The oldest socket has index 0, and the last one takes it over when that closes. If another socket exists, one of
these two indexes selects it.
"""
_PROBE_S: Final = 0.2

Accepted = Callable[[socket.socket], object]


def accept_all(listener: socket.socket, accepted: Accepted) -> None:
    """Accept every pending connection."""
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            return
        accepted(connection)


def steer_away(listener: socket.socket, accepted: Accepted) -> bool:
    """Steer new connections to another socket on the port. Returns False if there is none or the kernel lacks support.

    Connections that arrive meanwhile are passed to `accepted`.
    """
    for index in _INDEXES:
        if not _name(listener, index):
            return False
        try:
            if not _probe_arrives_here(listener, accepted):
                return True
        except OSError:
            break
    spread_evenly(listener)
    return False


def spread_evenly(listener: socket.socket) -> None:
    """Remove any filter left by a previous process."""
    try:
        listener.setsockopt(socket.SOL_SOCKET, _SO_DETACH_REUSEPORT_BPF, 0)
    except OSError:
        return  # there is none


def has_listener(host: str, port: int) -> bool:
    """Return whether a process already listens here. With SO_REUSEPORT, binding succeeds either way."""
    try:
        socket.create_connection(_reachable(host, port), _PROBE_S).close()
    except OSError:
        return False
    return True


def _reachable(host: str, port: int) -> tuple[str, int]:
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host), port


def _name(listener: socket.socket, index: int) -> bool:
    instruction = ctypes.create_string_buffer(struct.pack("HBBI", _RETURN_CONSTANT, 0, 0, index))
    program = struct.pack("HP", 1, ctypes.addressof(instruction))
    try:
        listener.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_REUSEPORT_CBPF, program)
    except OSError:
        return False
    return True


def _probe_arrives_here(listener: socket.socket, accepted: Accepted) -> bool:
    host, port = listener.getsockname()[:2]
    connections: list[socket.socket] = []
    with socket.create_connection(_reachable(host, port), _PROBE_S) as probe:
        accept_all(listener, connections.append)
        own = probe.getsockname()[:2]
    found = False
    for connection in connections:
        try:
            is_probe = connection.getpeername()[:2] == own
        except OSError:
            is_probe = False  # already closed; its handler will notice
        if is_probe:
            found = True
            connection.close()
        else:
            accepted(connection)
    return found
