"""Addresses of 127/8 that no two test processes share."""

import itertools
import os
import socket

_numbers = itertools.count(1)
_kept: list[socket.socket] = []


def loopback_address() -> str:
    """An address of 127/8 that no other test process uses."""
    pid = os.getpid()
    return f"127.{64 + (pid >> 8) % 128}.{pid & 0xFF}.{next(_numbers) % 254 + 1}"


def closed_address() -> str:
    """An address that refuses connections: bound, so that nobody else takes it, and not listening."""
    sock = socket.socket()
    sock.bind(("127.0.0.1", 0))
    _kept.append(sock)
    return f"127.0.0.1:{sock.getsockname()[1]}"
