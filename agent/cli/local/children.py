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

from agent.framework.addresses import parse_address

PR_SET_PDEATHSIG: Final = 1
PORTS: Final = range(16_384, 22_700)
"""Below those that the kernel gives to connections, also with the 10,000 that Redis adds for its cluster's own."""
TRIES: Final = 200
PATIENCE_S: Final = 10.0


def start_child(command: list[str], **options: Any) -> "subprocess.Popen[str]":
    """A process that the terminal's signals do not reach (its parent ends it), and that does not outlive its parent. To be called in the
    main thread: the kernel counts the thread as the parent."""
    return subprocess.Popen(command, text=True, stdin=subprocess.DEVNULL, start_new_session=True, preexec_fn=_end_with_parent, **options)


def _end_with_parent() -> None:
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGTERM)


def end_children(running: "Iterable[subprocess.Popen[str]]", number: signal.Signals = signal.SIGTERM) -> None:
    """Ask all of them and what they started to end, and wait until they have."""
    alive = [child for child in running if child.poll() is None]
    for child in alive:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, number)
    for child in alive:
        try:
            child.wait(PATIENCE_S)
        except subprocess.TimeoutExpired:
            os.killpg(child.pid, signal.SIGKILL)
            child.wait()


def free_address(wanted: str) -> str:
    """The address, or another port on its host where the port is taken."""
    host, port = parse_address(wanted) or ("127.0.0.1", 0)
    with socket.socket() as sock:
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # what the last run's connections left is no listener
            sock.bind((host, port))
            return f"{host}:{sock.getsockname()[1]}"
        except OSError:
            sock.close()
            with socket.socket() as other:
                try:
                    other.bind((host, 0))
                except OSError as error:
                    raise OSError(error.errno, error.strerror, wanted) from None
                return f"{host}:{other.getsockname()[1]}"
    return wanted


def hold_address(wanted: str) -> tuple[str, socket.socket]:
    """`free_address`, and a socket that keeps it from others until it is closed. An agent of this user can listen there meanwhile, as
    agents share their ports (SO_REUSEPORT): without this, another one that is given the same port would answer for it."""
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
    """A source of ports for programs that have to be told theirs: free for TCP and UDP, as is the one 10,000 above; each is given once."""
    dice = random.SystemRandom()
    given: set[int] = set()

    def port() -> int:
        for _ in range(TRIES):
            number = dice.choice(PORTS)
            if number not in given and _is_free(host, number):
                given.add(number)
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
