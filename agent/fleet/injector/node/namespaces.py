"""Works in pods' network namespaces. Needs SYS_ADMIN to enter one, and NET_ADMIN to add rules."""

import ctypes
import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from agent.fleet.injector.node.gate import GATE_SOCKET
from agent.fleet.injector.redirect import Redirection, node_rules
from agent.fleet.injector.refusal_rules import refusal_rules

CLONE_NEWNET: Final = 0x40000000
NFT_TIMEOUT_S: Final = 10.0
_OWN_NAMESPACE: Final = "/proc/thread-self/ns/net"
_libc: Final = ctypes.CDLL(None, use_errno=True)


class NotRedirected(Exception):
    """The rules were not added, for the reason in the message."""


def _enter(namespace: int) -> None:
    if _libc.setns(namespace, CLONE_NEWNET) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


@contextmanager
def _inside(namespace: int) -> Iterator[None]:
    with open(_OWN_NAMESPACE, "rb") as own:
        _enter(namespace)
        try:
            yield
        finally:
            _enter(own.fileno())


def connect_to_gate(namespace: int) -> socket.socket | None:
    """A connection to the pod's init container, if it is waiting for rules. Raises OSError."""
    with _inside(namespace):
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK)
    if connection.connect_ex(GATE_SOCKET) == 0:
        return connection
    connection.close()
    return None


def add_rules(namespace: int, request: bytes | str) -> None:
    """Add the rules that a `Redirection` in JSON describes. Raises NotRedirected.

    The request comes from the pod, so it is validated, affects only that pod, and cannot replace rules that the pod already has.
    """
    if os.path.samestat(os.fstat(namespace), os.stat(_OWN_NAMESPACE)):
        raise NotRedirected("the pod is in the node's network")
    try:
        redirection = msgspec.json.decode(request, type=Redirection)
        script = node_rules(redirection)
    except ValueError as error:
        raise NotRedirected(str(error)[:500]) from error
    _run_nft(namespace, script)
    with suppress(NotRedirected):  # the kernel may lack what they need
        _run_nft(namespace, refusal_rules(redirection))


def _run_nft(namespace: int, script: str) -> None:
    try:
        with _inside(namespace):
            result = subprocess.run(("nft", "-f", "-"), input=script, capture_output=True, text=True, timeout=NFT_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise NotRedirected(str(error)[:500]) from error
    if result.returncode != 0:
        raise NotRedirected(f"nft: {result.stderr.strip()[:500]}")
