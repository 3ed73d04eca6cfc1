"""A supervised local process with a readiness check."""

import http.client
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from agent.cli.admin_client import Admin, AdminError
from agent.core.backoff import Backoff
from agent.proxy.addresses import parse_address
from agent.tools.demo.children import start_child

PAUSE_S: Final = 3.0
"""Delay before the first restart, doubled for each further one."""
PAUSE_MAX_S: Final = 60.0
LOG_TAIL: Final = 600


@dataclass
class LocalProcess:
    """A supervised process. `ready` returns False or raises OSError until it is ready. Lower `stage` values stop first."""

    name: str
    kind: str
    command: list[str]
    log: Path
    ready: Callable[[], bool]
    stage: int = 2
    ends_with: signal.Signals = signal.SIGTERM
    options: dict[str, Any] = field(default_factory=dict)
    """Keyword arguments for `Popen`."""
    process: subprocess.Popen[str] | None = None
    backoff: Backoff = field(default_factory=lambda: Backoff(PAUSE_S, PAUSE_MAX_S))
    again_at: float = 0.0
    """Scheduled restart time, if the process has exited."""

    def start(self) -> None:
        """Raises OSError if the program cannot be run."""
        with self.log.open("a", encoding="utf-8") as log:
            self.process = start_child(self.command, stdout=log, stderr=log, **self.options)
        self.again_at = 0.0

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def pid(self) -> int:
        return self.process.pid if self.process is not None else 0

    def is_ready(self) -> bool:
        try:
            return self.running and self.ready()
        except OSError, AdminError, http.client.HTTPException:
            return False

    def supervise(self) -> str:
        """Restart the process with backoff if it has exited. Return a message to display, if any."""
        if self.running:
            return ""
        now = time.monotonic()
        if self.again_at:
            if now < self.again_at:
                return ""
            self.start()
            return f"{self.name} restarted: pid {self.pid}"
        delay_s = self.backoff.next_s()
        self.again_at = now + delay_s
        code = self.process.returncode if self.process is not None else 0
        cause = signal.Signals(-code).name if code < 0 else f"exit code {code}"
        return f"{self.name} exited ({cause}); restarting in {delay_s:.0f} s"

    def last_output(self) -> str:
        try:
            return self.log.read_text(encoding="utf-8", errors="replace")[-LOG_TAIL:].strip()
        except OSError:
            return ""


def accepts(address: str) -> Callable[[], bool]:
    """Return a check that the address accepts connections."""

    def check() -> bool:
        socket.create_connection(parse_address(address) or ("", 0), 1.0).close()
        return True

    return check


def answers(address: str, path: str, holds: Callable[[Any], bool] = lambda found: True) -> Callable[[], bool]:
    """Return a check that a GET yields JSON that satisfies `holds`."""
    return lambda: holds(Admin(address).call("GET", path))


def environment(**more: str) -> dict[str, str]:
    """Return this process's environment without the variables that override agent settings."""
    return {key: value for key, value in os.environ.items() if not key.startswith("PILOTFISH_")} | more
