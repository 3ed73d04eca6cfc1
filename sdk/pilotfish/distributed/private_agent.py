"""A child agent for development. It listens on Unix sockets in a private directory, and exits when no manager needs it.

Each manager has its own, with its own cache and routes. The first also opens the documents, and serves them to the others.
"""

import json
import logging
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

from yarl import URL

from pilotfish.address import ADMIN_VARIABLE, API_VARIABLE, Address, find_admin, find_api
from pilotfish.distributed.config import ManagerConfig
from pilotfish.distributed.data_folder import DataFolder, default_path
from pilotfish.errors import AgentUnreachable

START_S: Final = 60.0
STOP_S: Final = 10.0
_LAUNCHER: Final = """
import atexit, fcntl, os, runpy, shutil, signal, sys, threading

users_lock = sys.argv.pop(1)

def exit_when_unused():
    if users_lock:
        fcntl.flock(os.open(users_lock, os.O_RDWR), fcntl.LOCK_EX)
    else:
        os.read(0, 1)  # the pipe closes even if the parent is killed
    atexit.register(shutil.rmtree, os.path.dirname(sys.argv[-1]), ignore_errors=True)
    os.kill(os.getpid(), signal.SIGTERM)

threading.Thread(target=exit_when_unused, daemon=True).start()
runpy.run_module("agent", run_name="__main__")
"""
_log = logging.getLogger("pilotfish.distributed")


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


def _open_data_folder(config: ManagerConfig) -> DataFolder | str:
    """Return the folder, or why there is no default one. The manager then still caches and routes."""
    chosen = config.values.get("data_dir")
    try:
        return DataFolder(Path(chosen) if chosen else default_path(config.values.get("manager_id", "")))
    except (OSError, RuntimeError) as error:
        if chosen:
            raise AgentUnreachable(f"the private agent cannot use data_dir: {error}", "unreachable") from None
        return f"memories and emotions are refused until you set data_dir, because there is no data folder: {error}"


class PrivateAgent:
    """The constructor returns once the agent listens, or raises AgentUnreachable. `documents_api` serves the documents in `data`."""

    def __init__(self, config: ManagerConfig) -> None:
        if find_spec("agent") is None:
            raise AgentUnreachable(
                "no sidecar is running: start one, or install the `pilotfish` package for a private agent", "unreachable"
            )
        self._folder = Path(tempfile.mkdtemp(prefix="pilotfish-"))
        self.api, self.admin = f"unix:{self._folder}/api.sock", f"unix:{self._folder}/admin.sock"
        self.documents_api = self.api
        self._has_documents = False
        self._process: subprocess.Popen[bytes] | None = None
        self.data: DataFolder | None = None
        self.refusal = ""
        """Why there is no `data`."""
        try:
            opened = _open_data_folder(config)
            if isinstance(opened, str):
                self.refusal = opened
                _log.warning("Pilotfish: %s", opened)
                self._start(config)
            else:
                self.data = opened
                self._start_with_data(config, opened)
        except BaseException:
            self.stop()
            raise

    def _start_with_data(self, config: ManagerConfig, data: DataFolder) -> None:
        with data.joining():
            if not (data.api and _is_listening(find_api(data.api))):
                self._has_documents = True
                data.announce(self.api)
                self._start(config, data)
                return
            self.documents_api = data.api
        self._start(config)

    def _start(self, config: ManagerConfig, data: DataFolder | None = None) -> None:
        settings = self._folder / "agent.yaml"
        settings.write_text(json.dumps(self._settings(config, data), ensure_ascii=False, default=str), encoding="utf-8")
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PILOTFISH_")}
        # -P: the application may have its own module named `agent` in the working directory.
        command = [sys.executable, "-P", "-c", _LAUNCHER, str(data.users_lock) if data else "", "agent", "--config", str(settings)]
        with (self._folder / "agent.log").open("wb") as log:
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, stderr=log, env=environment, start_new_session=True)
        self._process = process
        self.pid = process.pid
        self._wait_until_listening(process)

    def _settings(self, config: ManagerConfig, data: DataFolder | None) -> dict[str, Any]:
        settings: dict[str, Any] = {
            "listen": {"egress": f"unix:{self._folder}/egress.sock", "admin": self.admin},
            "api": {"listen": self.api},
            "drain": {"delay": 0},
            "objects": {},
            "services": {config.service: {"endpoints": [self.api]}},
        }
        if data is not None:
            settings["documents"] = {"data": str(data.path)}
        config.apply(settings)
        return settings

    def _wait_until_listening(self, process: subprocess.Popen[bytes]) -> None:
        deadline = time.monotonic() + START_S
        while not (_is_listening(find_admin(self.admin)) and _is_listening(find_api(self.api))):
            if process.poll() is not None or time.monotonic() > deadline:
                log = (self._folder / "agent.log").read_text(encoding="utf-8", errors="replace")
                raise AgentUnreachable(f"the private agent did not start: {log[-1000:].strip()}", "unreachable")
            time.sleep(0.02)

    def stop(self) -> None:
        """An agent that serves other managers' documents stays until the last of them has gone."""
        process = self._process
        is_shared = self._has_documents and self.data is not None and not self.data.lock_if_last()
        if process is not None and is_shared and process.poll() is None:
            with suppress(RuntimeError):  # no thread can start while the interpreter exits
                threading.Thread(target=process.communicate, name="pilotfish-reaper", daemon=True).start()
        else:
            if process is not None:
                _terminate(process)
            shutil.rmtree(self._folder, ignore_errors=True)
        if self.data is not None:
            self.data.close()


def _terminate(process: subprocess.Popen[bytes]) -> None:
    with process:
        process.terminate()
        try:
            process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()
