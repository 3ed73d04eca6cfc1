"""Starts child processes that exit with their parent, and allocates their ports."""

import contextlib
import ctypes
import os
import random
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterable
from typing import Any, Final

from agent.proxy.addresses import parse_address

PR_SET_PDEATHSIG: Final = 1
PORTS: Final = range(16_384, 22_700)
"""Below the kernel's ephemeral range, even after adding 10,000 for the Redis cluster bus."""
TRIES: Final = 200
TIMEOUT_S: Final = 10.0


def start_child(command: list[str], **options: Any) -> subprocess.Popen[str]:
    """Start a process that gets no terminal signals and exits with its parent.

    Call from the main thread, because the kernel treats the calling thread as the parent.
    """
    return subprocess.Popen(command, text=True, stdin=subprocess.DEVNULL, start_new_session=True, preexec_fn=_end_with_parent, **options)


def _end_with_parent() -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)


def end_children(running: Iterable[subprocess.Popen[str]], number: signal.Signals = signal.SIGTERM) -> None:
    """Signal the children's process groups and wait for them to exit."""
    alive = [child for child in running if child.poll() is None]
    for child in alive:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, number)
    for child in alive:
        try:
            child.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            os.killpg(child.pid, signal.SIGKILL)
            child.wait()


def free_address(wanted: str) -> str:
    """Return the address, or a free port on the same host if it is in use."""
    host, port = parse_address(wanted) or ("127.0.0.1", 0)
    with contextlib.suppress(OSError), socket.socket() as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignore TIME_WAIT sockets from the last run
        sock.bind((host, port))
        return f"{host}:{sock.getsockname()[1]}"
    with socket.socket() as other:
        try:
            other.bind((host, 0))
        except OSError as error:
            raise OSError(error.errno, error.strerror, wanted) from None
        return f"{host}:{other.getsockname()[1]}"


def hold_address(wanted: str) -> tuple[str, socket.socket]:
    """Like `free_address`, but also return a socket that reserves the port.

    This user's agent can still bind it with SO_REUSEPORT. Without the reservation, another agent could get the same port and receive its
    traffic.
    """
    for _ in range(TRIES):
        address = free_address(wanted)
        host, port = parse_address(address) or ("127.0.0.1", 0)
        held = socket.socket()
        try:
            held.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            held.bind((host, port))
            return address, held
        except OSError:
            held.close()
    raise OSError(f"no free port near {wanted}")


def unused_ports(host: str = "127.0.0.1") -> Callable[[], int]:
    """Return an allocator of distinct ports. Each is free for TCP and UDP, and so is the TCP port 10,000 above it."""
    rng = random.SystemRandom()
    allocated: set[int] = set()

    def port() -> int:
        for _ in range(TRIES):
            number = rng.choice(PORTS)
            if number not in allocated and _is_free(host, number):
                allocated.add(number)
                return number
        raise OSError(f"no free port on {host} from {PORTS.start} to {PORTS.stop}")

    return port


def _is_free(host: str, port: int) -> bool:
    for kind, number in ((socket.SOCK_STREAM, port), (socket.SOCK_DGRAM, port), (socket.SOCK_STREAM, port + 10_000)):
        with socket.socket(socket.AF_INET, kind) as sock:
            try:
                sock.bind((host, number))
            except OSError:
                return False
    return True
