"""The node plugin's daemon. It needs no access to the Kubernetes API.

A pod gets its rules in one of two ways. Normally the CNI plugin requests them while the runtime creates the pod's network. If the plugin
was not called, as on a new or rebooted node, the pod's init container waits, and the daemon's next scan adds them without a restart.
"""

import ctypes
import errno
import os
import select
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

import msgspec

from agent.fleet.injector.node.chainer import Chainer
from agent.fleet.injector.node.gate import GATE_SOCKET
from agent.fleet.injector.redirect import Redirection, node_rules
from agent.fleet.injector.refusal_rules import refusal_rules
from agent.runtime.log import Logger

SCAN_INTERVAL_S: Final = 1.0
REQUEST_TIMEOUT_S: Final = 1.0
REQUEST_BYTES_MAX: Final = 64 * 1024
CLONE_NEWNET: Final = 0x40000000
NFT_TIMEOUT_S: Final = 10.0
_OWN_NAMESPACE: Final = "/proc/thread-self/ns/net"
_libc: Final = ctypes.CDLL(None, use_errno=True)


# Works in pods' network namespaces. Needs SYS_ADMIN to enter one, and NET_ADMIN to add rules.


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


class NodePaths(NamedTuple):
    """Where the daemon sees the node's files."""

    socket: Path
    """The CNI plugin connects to it."""
    namespaces: Path
    """The folder in which the container runtime mounts the pods' network namespaces."""
    program: Path
    """The CNI plugin in the image."""
    bin_dir: Path
    conf_dir: Path | None
    """None: the node's network configuration is left alone, and only scans add rules."""


class NodeDaemon:
    def __init__(self, paths: NodePaths, log: Logger) -> None:
        self._paths = paths
        self._log = log
        self._chainer: Chainer | None = None
        if paths.conf_dir is not None:
            self._chainer = Chainer(paths.program, paths.bin_dir, paths.conf_dir, paths.namespaces, log)
        self._stopping = False
        self._problems: dict[str, str] = {}
        """The last error by namespace, so that a lasting one is logged once."""

    def stop(self) -> None:
        self._stopping = True

    def run(self) -> None:
        """Serve until `stop`. Raises OSError."""
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            self._paths.socket.unlink(missing_ok=True)
            listener.bind(str(self._paths.socket))
            self._paths.socket.chmod(0o600)
            listener.listen()
            self._log.info("ready", pid=os.getpid())
            try:
                self._serve(listener)
            finally:
                if self._chainer is not None:
                    self._chainer.close()

    def _serve(self, listener: socket.socket) -> None:
        next_scan = 0.0
        while not self._stopping:
            if monotonic() >= next_scan:
                if self._chainer is not None:
                    self._chainer.step(monotonic())
                self._scan()
                next_scan = monotonic() + SCAN_INTERVAL_S
            readable, _, _ = select.select([listener], [], [], max(next_scan - monotonic(), 0))
            if readable:
                with listener.accept()[0] as connection:
                    self._serve_cni_plugin(connection)

    def _report(self, subject: str, error: Exception) -> None:
        if self._problems.get(subject) != str(error):
            self._problems[subject] = str(error)
            self._log.warning("pod not redirected", subject=subject, error=str(error))

    def _serve_cni_plugin(self, connection: socket.socket) -> None:
        connection.settimeout(REQUEST_TIMEOUT_S)
        namespaces: list[int] = []
        try:
            annotation, namespaces, _, _ = socket.recv_fds(connection, REQUEST_BYTES_MAX, 1)
            (namespace,) = namespaces
            add_rules(namespace, msgspec.json.decode(annotation, type=str))
            self._log.info("pod redirected", by="cni")
        except (NotRedirected, OSError, ValueError) as error:
            self._log.warning("pod not redirected", error=str(error))
        finally:
            for namespace in namespaces:
                os.close(namespace)

    def _scan(self) -> None:
        names = os.listdir(self._paths.namespaces)
        self._problems = {subject: text for subject, text in self._problems.items() if subject in names}
        for name in names:
            try:
                with open(self._paths.namespaces / name, "rb") as namespace:
                    self._serve_waiting_pod(namespace.fileno())
            except NotRedirected as error:
                self._report(name, error)
            except OSError as error:
                if error.errno not in (errno.ENOENT, errno.EINVAL):  # the runtime is creating or removing the namespace
                    self._report(name, error)

    def _serve_waiting_pod(self, namespace: int) -> None:
        connection = connect_to_gate(namespace)
        if connection is None:
            return
        with connection:
            connection.settimeout(REQUEST_TIMEOUT_S)
            try:
                add_rules(namespace, connection.recv(REQUEST_BYTES_MAX))
            except NotRedirected as error:
                with suppress(OSError):
                    connection.send(str(error).encode())
                raise
        self._log.info("pod redirected", by="scan")
