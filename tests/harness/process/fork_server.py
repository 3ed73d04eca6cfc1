"""A fork server that starts agents with their modules already imported, which saves most of the start-up time.

Each fork behaves like a fresh ``python -m agent``: it has its own environment, working directory and arguments, and exits through the
normal interpreter shutdown. The server imports `LIBRARIES`, the agent and its `FEATURES`.

The checkout and the installed build each have their own server.
"""

import atexit
import contextlib
import functools
import gc
import importlib
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from multiprocessing.connection import wait as readable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[3]
LIBRARIES = ("aiohttp.web", "argparse", "attr", "msgspec.json", "prometheus_client", "psutil", "urllib.request", "uvloop", "yaml", "yarl")
FEATURES = ("api", "cluster", "consensus", "control", "coordinator", "documents", "identity", "objects", "rooms", "shared_cache", "tiers")
"""The features that tests start most often. Importing them must not start a thread, which a fork would lose."""
ORDER_BYTES_MAX = 1 << 17


def build_directory() -> Path:
    """Where to start the process: the checkout, so that its sources run; or elsewhere, so that the installed build runs.

    `PILOTFISH_TEST_BUILD` = ``source`` (default) or ``installed``.
    """
    return Path(tempfile.gettempdir()) if os.environ.get("PILOTFISH_TEST_BUILD") == "installed" else ROOT


def _is_full_suite() -> bool:
    return os.environ.get("PILOTFISH_TEST_SUITE") == "full"  # `budget.FULL` would import pytest into every agent


def _network() -> str:
    """Which network namespace this thread is in; "" where there are none."""
    try:
        return os.readlink("/proc/thread-self/ns/net")
    except OSError:
        return ""


_HOME = _network()


def can_fork() -> bool:
    """Whether this thread runs under pytest, in the fork server's network namespace.

    Benchmarks share this harness, and must not fork: a fork starts sooner than a real agent, holds modules that it never uses, and
    shares its memory with the other forks. The quick suite's smoke test of the installed build starts real processes too.
    """
    is_test = "PYTEST_VERSION" in os.environ
    is_smoke_test = build_directory() != ROOT and not _is_full_suite()
    return is_test and not is_smoke_test and bool(_HOME) and _network() == _HOME


class ForkedProcess:
    """A child of the fork server, with the subset of `subprocess.Popen` that tests use."""

    def __init__(
        self, arguments: list[str], cwd: Path, environ: dict[str, str], stdin: int | None = None, stdout: int | None = None
    ) -> None:
        """Run ``python -m`` with these arguments.

        Its standard error is `stderr`. The given `stdin` and `stdout` are closed here; they default to the null device.
        """
        said, stderr = os.pipe()
        self._ended, ended = os.pipe()
        stdin, stdout = (os.open(os.devnull, os.O_RDWR) if one is None else one for one in (stdin, stdout))
        self.stderr = os.fdopen(said, encoding="utf-8", errors="replace")
        self.returncode: int | None = None
        self._reaping = threading.Lock()
        """Several threads may poll, and only one can read the exit status."""
        command = {"arguments": arguments, "cwd": str(cwd), "environ": environ}
        self.pid = _fork_server(build_directory()).order(command, stdin, stdout, stderr, ended)

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """The exit code; a signal's number, negative. Raises subprocess.TimeoutExpired."""
        if self.returncode is None:
            if not self._reaping.acquire(timeout=-1 if timeout is None else timeout):
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0.0)
            try:
                return self._reap(timeout)
            finally:
                self._reaping.release()
        return self.returncode

    def _reap(self, timeout: float | None) -> int:
        if self.returncode is None:
            if not readable([self._ended], timeout):
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout or 0.0)
            self.returncode = os.waitstatus_to_exitcode(int(os.read(self._ended, 16)))
            os.close(self._ended)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class _ForkServerClient:
    """The test process's connection to a fork server."""

    def __init__(self, build: Path) -> None:
        self._orders, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with far:
            self._process = subprocess.Popen(
                [sys.executable, __file__, str(far.fileno())],
                cwd=build,
                stdin=subprocess.DEVNULL,
                pass_fds=[far.fileno()],
            )
        self._one_at_a_time = threading.Lock()
        atexit.register(self._end)

    def order(self, what: dict[str, Any], *streams: int) -> int:
        """Start a process and return its id. The streams pass to the child and are closed here."""
        with self._one_at_a_time:
            socket.send_fds(self._orders, [json.dumps(what).encode()], streams)
            for one in streams:
                os.close(one)
            return int(self._orders.recv(16))

    def _end(self) -> None:
        self._orders.close()
        self._process.wait()


@functools.cache
def _fork_server(build: Path) -> _ForkServerClient:
    return _ForkServerClient(build)


class _ForkServer:
    """Forks processes on request."""

    def __init__(self, orders: socket.socket) -> None:
        self._orders = orders
        self._woken, self._wake = os.pipe()
        os.set_blocking(self._wake, False)
        self._ends: dict[int, int] = {}
        """Process id to where its exit status is written."""

    def serve(self) -> dict[str, Any]:
        """Return the command to run, in each child. The server exits with its parent and ends its children."""
        signal.signal(signal.SIGCHLD, lambda *_: None)
        signal.set_wakeup_fd(self._wake)
        while True:
            ready = readable([self._orders, self._woken])
            if self._woken in ready:
                os.read(self._woken, 4096)
                self._reap()
            if self._orders not in ready:
                continue
            text, streams, _, _ = socket.recv_fds(self._orders, ORDER_BYTES_MAX, 4)
            if not text:
                for pid in self._ends:
                    os.kill(pid, signal.SIGKILL)
                os._exit(0)
            *standard, ended = streams
            pid = os.fork()
            if not pid:
                for number, stream in enumerate(standard):
                    os.dup2(stream, number)
                self._forget(*streams)
                found: dict[str, Any] = json.loads(text)
                return found
            for stream in standard:
                os.close(stream)
            self._ends[pid] = ended
            self._orders.send(b"%d" % pid)

    def _reap(self) -> None:
        for pid in list(self._ends):
            found, status = os.waitpid(pid, os.WNOHANG)
            if found:
                end = self._ends.pop(pid)
                with contextlib.suppress(BrokenPipeError):  # the client is gone
                    os.write(end, b"%d" % status)
                os.close(end)

    def _forget(self, *streams: int) -> None:
        """Drop the server's resources in a child."""
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        self._orders.close()
        for one in (*streams, *self._ends.values(), self._woken, self._wake):
            os.close(one)


def _become(order: dict[str, Any]) -> None:
    """Emulate ``python -m``."""
    os.environ.clear()
    os.environ.update(order["environ"])
    os.chdir(order["cwd"])
    module, *words = order["arguments"]
    sys.path[0] = order["cwd"]
    sys.argv = [module, *words]
    if ticks := sys.modules.get("agent.runtime.ticks"):
        importlib.reload(ticks)  # draws this process's own phase for its timers
    runpy.run_module(module, run_name="__main__", alter_sys=True)


def _preload() -> None:
    sys.path[0] = os.getcwd()
    modules = [*LIBRARIES, "agent.cli.main", "agent.cli.commands.agent", "agent.admin.server"]
    modules += [f"agent.features.{name}.feature" for name in FEATURES]
    for name in modules:
        importlib.import_module(name)


if __name__ == "__main__":
    _preload()
    gc.collect()
    gc.freeze()
    _become(_ForkServer(socket.socket(fileno=int(sys.argv[1]))).serve())
