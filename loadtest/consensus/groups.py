"""Local three-member groups. Each member has its own directory on the same disk and uses fdatasync, as in production."""

import base64
import json
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from loadtest.harness import builds
from loadtest.harness.processes import Process, free_port, get, until
from loadtest.harness.upstream import Upstream

SIZE = 3
INTERPRETED = "interpreted"
"""Build name that runs this checkout uncompiled. An empty name compiles it; any other is an interpreter with the agent installed."""


class Group(Protocol):
    """A system under test. Members are numbered from 0."""

    name: str
    version: str
    api: str
    """Which requests the clients make."""

    def start(self) -> None:
        """Start every member and wait until one leads and all follow."""

    def ports(self) -> list[int]:
        """Return each member's client port."""

    def pids(self) -> list[int]:
        """Return the PIDs of the running members."""

    def leader(self) -> int:
        """Return the leader. Raises LookupError if there is none."""

    def kill(self, member: int) -> None:
        """kill -9."""

    def revive(self, member: int) -> None:
        """Restart a member with its stored data, and wait until it follows."""

    def put(self, member: int, key: str, value: bytes, timeout_s: float) -> bool:
        """Return whether the write was acknowledged. Raises OSError if the member is unreachable."""

    def revision(self) -> int:
        """Return the store's revision, which each write raises by at least one."""

    def stop(self) -> None:
        """Stop every member."""


@dataclass
class Members:
    """The processes of a group."""

    folder: Path
    commands: list[list[str]]
    cwd: Path | None = None
    running: dict[int, Process] = field(default_factory=dict)

    def start(self, number: int) -> Process:
        process = Process(self.commands[number], None, self.folder / f"{number}.log", self.cwd)
        self.running[number] = process
        return process

    def kill(self, number: int) -> None:
        self.running.pop(number).kill()

    def pids(self) -> list[int]:
        return [process.pid for process in self.running.values() if process.alive()]

    def stop(self) -> None:
        for process in self.running.values():
            process.kill()
        self.running.clear()


class Etcd:
    """etcd with its defaults: heartbeat 100 ms, election timeout 1 s."""

    name = "etcd"
    api = "etcd"

    def __init__(self, folder: Path) -> None:
        binary = shutil.which("etcd")
        if binary is None:
            raise FileNotFoundError("etcd: not installed (Debian and Ubuntu: apt-get install etcd-server)")
        self.version = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout.split("\n")[0].split()[-1]
        self._clients = [free_port() for _ in range(SIZE)]
        peers = [free_port() for _ in range(SIZE)]
        cluster = ",".join(f"m{number}=http://127.0.0.1:{peer}" for number, peer in enumerate(peers))
        folder.mkdir()
        self._members = Members(
            folder,
            [
                [
                    *(binary, "--name", f"m{number}", "--data-dir", str(folder / f"m{number}"), "--log-level", "error"),
                    *("--listen-client-urls", f"http://127.0.0.1:{self._clients[number]}"),
                    *("--advertise-client-urls", f"http://127.0.0.1:{self._clients[number]}"),
                    *("--listen-peer-urls", f"http://127.0.0.1:{peers[number]}"),
                    *("--initial-advertise-peer-urls", f"http://127.0.0.1:{peers[number]}"),
                    *("--initial-cluster", cluster, "--initial-cluster-state", "new"),
                ]
                for number in range(SIZE)
            ],
        )

    def start(self) -> None:
        for number in range(SIZE):
            self._members.start(number)
        for number in range(SIZE):
            self._await(number)

    def _await(self, number: int) -> None:
        until(lambda: self.put(number, "ready", b"1", 2.0), self._members.running[number], f"etcd member {number}")

    def ports(self) -> list[int]:
        return self._clients

    def pids(self) -> list[int]:
        return self._members.pids()

    def leader(self) -> int:
        for number in self._members.running:
            try:
                _, _, body = get(self._clients[number], "/v3/maintenance/status", 1.0, "POST", b"{}")
            except OSError:
                continue
            version_text = json.loads(body)
            if version_text.get("leader") == version_text.get("header", {}).get("member_id"):
                return number
        raise LookupError("no etcd member leads")

    def kill(self, member: int) -> None:
        self._members.kill(member)

    def revive(self, member: int) -> None:
        self._members.start(member)
        self._await(member)

    def put(self, member: int, key: str, value: bytes, timeout_s: float) -> bool:
        body = json.dumps({"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value).decode()}).encode()
        return get(self._clients[member], "/v3/kv/put", timeout_s, "POST", body)[0] == 200

    def revision(self) -> int:
        return int(json.loads(get(self._clients[0], "/v3/kv/range", 30.0, "POST", b'{"key": "AA=="}')[2])["header"]["revision"])

    def stop(self) -> None:
        self._members.stop()


class Pilotfish:
    """Agents with the defaults: heartbeat 100 ms, election timeout 1 s; authenticated and encrypted by the cluster's key."""

    name = "pilotfish"
    api = "pilotfish"

    def __init__(self, folder: Path, build: str, *, are_coordinators: bool = False) -> None:
        """With `are_coordinators`, the voters run `pilotfish coordinator`, as in the chart."""
        command, self._cwd = [build or sys.executable, "-m", "agent"], folder
        if not build or build == INTERPRETED:
            command, self._cwd = [sys.executable, "-m", "agent"], builds.build(compiled=not build)
        folder.mkdir()
        self._command = command
        self.version = builds.version(command, self._cwd).removeprefix("pilotfish ")
        self._apis, self._admins, gossip, peers = ([free_port() for _ in range(SIZE + 1)] for _ in range(4))
        voters = [f"m{number}" for number in range(SIZE)]
        key = base64.b64encode(os.urandom(32)).decode()
        seeds = [f"127.0.0.1:{port}" for port in gossip[:SIZE]]
        commands = []
        for number, name in enumerate([*voters, "client"]):
            if name not in voters:  # it starts much later, when a port chosen now may be taken
                gossip[number] = peers[number] = 0
            role = {"data": str(folder / name), "bootstrap": voters} if name in voters else {"role": "client"}
            config = {
                "agent": {"id": name},
                "listen": {"egress": "127.0.0.1:0", "admin": f"127.0.0.1:{self._admins[number]}"},
                "cluster": {"bind": f"127.0.0.1:{gossip[number]}", "preset": "local", "seeds": seeds, "keys": [key]},
                "consensus": {"bind": f"127.0.0.1:{peers[number]}", **role},
                "api": {"listen": f"127.0.0.1:{self._apis[number]}"},
                "services": {},
            }
            program = "coordinator" if are_coordinators and name in voters else "agent"
            if program == "coordinator":
                config["coordinator"] = {"listen": "127.0.0.1:0", "agents": {"bind": "127.0.0.1:0"}, "store": {"kind": "group"}}
            file = folder / f"{name}.json"
            file.write_text(json.dumps(config), encoding="utf-8")
            commands.append([*command, program, "--config", str(file)])
        self._members = Members(folder, commands, self._cwd)

    def start_client_agent(self) -> int:
        """Start an agent with `role: client`, and return its port."""
        self.revive(SIZE)
        return self._apis[SIZE]

    def start(self) -> None:
        for number in range(SIZE):
            self._members.start(number)
        for number in range(SIZE):
            self._await(number)

    def _await(self, number: int) -> None:
        until(lambda: self.put(number, "ready", b"1", 2.0), self._members.running[number], f"agent {number}", 60.0)

    def ports(self) -> list[int]:
        return self._apis[:SIZE]

    def admin_port(self, member: int) -> int:
        return self._admins[member]

    def pid(self, member: int) -> int:
        return self._members.running[member].pid

    def config_file(self, member: int) -> str:
        return self._members.commands[member][-1]

    def start_command(self, *arguments: str) -> Process:
        """Start a `pilotfish` command of the group's build."""
        return Process([*self._command, *arguments], None, self._members.folder / "commands.log", self._cwd)

    def pids(self) -> list[int]:
        return self._members.pids()

    def leader(self) -> int:
        for number in self._members.running:
            try:
                status, _, body = get(self._admins[number], "/consensus", 1.0)
            except OSError:
                continue
            if status == 200 and json.loads(body).get("role") == "leader":
                return number
        raise LookupError("no agent leads")

    def kill(self, member: int) -> None:
        self._members.kill(member)

    def revive(self, member: int) -> None:
        self._members.start(member)
        self._await(member)

    def put(self, member: int, key: str, value: bytes, timeout_s: float) -> bool:
        return get(self._apis[member], f"/v1/kv/{key}", timeout_s, "PUT", value)[0] == 200

    def revision(self) -> int:
        return int(json.loads(get(self._apis[0], "/v1/kv?prefix=ready", 30.0)[2])["revision"])

    def stop(self) -> None:
        self._members.stop()


class Nginx:
    """A server with a fixed response, which shows the throughput limit of the machine and client."""

    name = "nginx"
    api = "nginx"

    def __init__(self, folder: Path) -> None:
        if shutil.which("nginx") is None:
            raise FileNotFoundError("nginx: not installed (Debian and Ubuntu: apt-get install nginx)")
        version_text = subprocess.run(["nginx", "-v"], capture_output=True, text=True, check=True).stderr
        self.version = version_text.strip().rpartition("/")[2]
        self._folder = folder
        self._server: Upstream | None = None
        folder.mkdir()

    def start(self) -> None:
        self._server = Upstream(self._folder, None)

    def ports(self) -> list[int]:
        return [self._server.port] if self._server else []

    def pids(self) -> list[int]:
        return [self._server.process.pid] if self._server else []

    def leader(self) -> int:
        return 0

    def stop(self) -> None:
        if self._server:
            self._server.stop()
            self._server = None


NAMES = ("pilotfish", "etcd", "nginx")


def make(name: str, folder: Path, build: str = "") -> Group | Nginx:
    """Create a group by name without starting it. Raises FileNotFoundError if it is not installed."""
    if name == "nginx":
        return Nginx(folder)
    return Etcd(folder) if name == "etcd" else Pilotfish(folder, build)
