"""A child agent for development. It listens on Unix sockets in a private directory and exits with this process."""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from yarl import URL

from pilotfish.address import ADMIN_VARIABLE, API_VARIABLE, Address, find_admin
from pilotfish.distributed.config import ManagerConfig
from pilotfish.errors import AgentUnreachable

START_S: Final = 60.0
STOP_S: Final = 10.0
_LAUNCHER: Final = """
import atexit, os, runpy, shutil, signal, sys, threading

def exit_with_parent():
    os.read(0, 1)  # the pipe closes even if the parent is killed
    atexit.register(shutil.rmtree, os.path.dirname(sys.argv[-1]), ignore_errors=True)
    os.kill(os.getpid(), signal.SIGTERM)

threading.Thread(target=exit_with_parent, daemon=True).start()
runpy.run_module("agent", run_name="__main__")
"""


def has_sidecar(config: ManagerConfig) -> bool:
    """A configured sidecar counts even while it is down: writing to a private agent instead would lose the data."""
    if config.values.keys() & {"sidecar.api", "sidecar.admin"} or os.environ.get(API_VARIABLE) or os.environ.get(ADMIN_VARIABLE):
        return True
    default = find_admin()
    return default.socket is not None or _is_listening(default)


def _is_listening(address: Address) -> bool:
    url = URL(address.base)
    with socket.socket(socket.AF_UNIX if address.socket else socket.AF_INET) as probe:
        probe.settimeout(1.0)
        return probe.connect_ex(address.socket or (url.host, url.port)) == 0


class PrivateAgent:
    """The constructor returns once the agent listens, or raises AgentUnreachable."""

    def __init__(self, config: ManagerConfig) -> None:
        if find_spec("agent") is None:
            raise AgentUnreachable(
                "no sidecar is running: start one, or install the `pilotfish` package for a private agent", "unreachable"
            )
        self._folder = Path(tempfile.mkdtemp(prefix="pilotfish-"))
        self.api, self.admin = f"unix:{self._folder}/api.sock", f"unix:{self._folder}/admin.sock"
        settings = self._folder / "agent.yaml"
        settings.write_text(json.dumps(self._settings(config), ensure_ascii=False, default=str), encoding="utf-8")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PILOTFISH_")}
        # -P: the application may have its own module named `agent` in the working directory.
        command = [sys.executable, "-P", "-c", _LAUNCHER, "agent", "--config", str(settings)]
        with (self._folder / "agent.log").open("wb") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment, start_new_session=True)
        try:
            self._wait_until_listening()
        except BaseException:
            self.stop()
            raise

    def _settings(self, config: ManagerConfig) -> dict[str, Any]:
        settings = {
            "listen": {"egress": f"unix:{self._folder}/egress.sock", "admin": self.admin},
            "api": {"listen": self.api},
            "drain": {"delay": 0},
            "objects": {},
            "documents": {"data": str(self._folder / "documents")},
            "services": {config.service: {"endpoints": [self.api]}},
        }
        config.apply(settings)
        return settings

    def _wait_until_listening(self) -> None:
        deadline = time.monotonic() + START_S
        while not _is_listening(find_admin(self.admin)):
            if self.process.poll() is not None or time.monotonic() > deadline:
                log = (self._folder / "agent.log").read_text(encoding="utf-8", errors="replace")
                raise AgentUnreachable(f"the private agent did not start: {log[-1000:].strip()}", "unreachable")
            time.sleep(0.02)

    def stop(self) -> None:
        with self.process:
            self.process.terminate()
            try:
                self.process.wait(STOP_S)
            except subprocess.TimeoutExpired:
                self.process.kill()
        shutil.rmtree(self._folder, ignore_errors=True)
