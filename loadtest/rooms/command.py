"""`python -m loadtest rooms`: fan-out CPU beside the Node y-websocket server, and the memory of idle connections."""

import argparse
import json
import os
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from wsproto import ConnectionType, WSConnection, events

from agent.documents.yjs.awareness import State, encode_states
from agent.documents.yjs.messages import Kind, encode
from agent.roleplay.rooms.tokens import Grant, issue
from loadtest.harness.processes import Process, cpu_s, files_allowed, free_port, get, memory, until

ROOT = Path(__file__).resolve().parents[2]
NODE_MODULES = ROOT / "tests" / "node_modules"
SECRET = secrets.token_hex(32)
READERS = 50
CPU_TARGETS = {10: 0.9, 45: 0.9, 250: 0.4}
"""By updates per second: the agent's CPU time as a share of Node's."""
IDLE_CONNECTIONS = 10_000
IDLE_ROOMS = 2_000
IDLE_TARGET_MIB = 256


class Server(NamedTuple):
    process: Process
    port: int
    browser_port: int = 0
    admin_port: int = 0


class Sample(NamedTuple):
    cpu_us: float
    rate: float
    delay_ms: float


def add(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    command = commands.add_parser(
        "rooms", help="room fan-out beside the Node y-websocket server, and idle memory; exit 1 on a missed target"
    )
    command.add_argument("--rounds", type=int, default=3, help="interleaved rounds at each rate (3)")
    command.add_argument("--seconds", type=int, default=4, help="length of a round (4)")
    command.add_argument("--only", choices=("fanout", "idle"), help="run one of the two benchmarks")
    command.set_defaults(run=main)


def main(options: argparse.Namespace) -> int:
    met = [options.only == "idle" or fanout(options.rounds, options.seconds), options.only == "fanout" or idle()]
    return 0 if all(met) else 1


@contextmanager
def agent_server() -> Iterator[Server]:
    api, browser, admin = free_port(), free_port(), free_port()
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        settings = {
            "listen": {"egress": "127.0.0.1:0", "admin": f"127.0.0.1:{admin}"},
            "api": {"listen": f"127.0.0.1:{api}"},
            "drain": {"delay": 0},
            "documents": {"data": f"{folder}/data"},
            "rooms": {"browser": {"listen": f"127.0.0.1:{browser}", "secrets": [SECRET]}},
        }
        Path(folder, "agent.yaml").write_text(json.dumps(settings))
        process = Process([sys.executable, "-m", "agent", "agent", "--config", f"{folder}/agent.yaml"], None, Path(folder, "log"), ROOT)
        cleanup.callback(process.stop)
        until(lambda: get(admin, "/readyz")[0] == 200, process, "the agent")
        yield Server(process, api, browser, admin)


@contextmanager
def node_server() -> Iterator[Server]:
    script, port = NODE_MODULES / "@y/websocket-server/src/server.js", free_port()
    if not script.exists():
        sys.exit("the Yjs packages are missing: run `make test-tools`")
    with tempfile.TemporaryDirectory() as folder, ExitStack() as cleanup:
        process = Process(["node", str(script)], None, Path(folder, "log"), env={"HOST": "127.0.0.1", "PORT": str(port)})
        cleanup.callback(process.stop)
        until(lambda: get(port)[0] == 200, process, "the Node server")
        yield Server(process, port)


def type_into(server: Server, rate: int, seconds: int) -> Sample:
    job = {
        "url": f"ws://127.0.0.1:{server.port}/v1/rooms",
        "room": secrets.token_hex(4),
        "readers": READERS,
        "rate": rate,
        "seconds": seconds,
    }
    command = ["node", str(Path(__file__).with_name("typists.cjs")), json.dumps(job)]
    environment = {**os.environ, "NODE_PATH": str(NODE_MODULES)}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment) as clients:
        assert clients.stdout is not None
        clients.stdout.readline()
        before = cpu_s(server.process.pid)
        print("go", file=clients.stdin, flush=True)
        result = json.loads(clients.stdout.readline())
        return Sample((cpu_s(server.process.pid) - before) / (rate * seconds) * 1e6, **result)


def fanout(rounds: int, seconds: int) -> bool:
    met = True
    with agent_server() as agent, node_server() as node:
        for server in (agent, node):
            type_into(server, max(CPU_TARGETS), seconds)  # warms up Node's JIT
        for rate, target in CPU_TARGETS.items():
            pairs = [(type_into(agent, rate, seconds), type_into(node, rate, seconds)) for _ in range(rounds)]
            ratios = [ours.cpu_us / theirs.cpu_us for ours, theirs in pairs]
            met &= median(ratios) <= target
            print(f"{rate} updates/s: {median(ratios):.2f} of Node's CPU ({min(ratios):.2f}-{max(ratios):.2f}), target {target}")
            for name, samples in zip(("agent", "Node"), zip(*pairs, strict=True), strict=True):
                cpu_us, achieved, delay_ms = map(median, zip(*samples, strict=True))
                print(f"  {name:5} {cpu_us:6.0f} µs per update, {achieved:.0f} updates/s, median delay {delay_ms:.1f} ms", flush=True)
        before = cpu_s(agent.process.pid)
        time.sleep(seconds)
        print(f"included above: the agent's idle load, {(cpu_s(agent.process.pid) - before) / seconds * 1e6:.0f} µs per second")
        print(f"resident memory: agent {memory(agent.process.pid).rss >> 10} MiB, Node {memory(node.process.pid).rss >> 10} MiB")
    return met


class IdleClient:
    """Joins with its own token, syncs and announces its presence."""

    def __init__(self, port: int, number: int) -> None:
        room = f"room-{number % IDLE_ROOMS}"
        token = issue(Grant(room, "write", time.time() + 3600), SECRET)
        self.socket = socket.create_connection(("127.0.0.1", port), 60)
        self.number = number
        self.clock = 0
        self.protocol = WSConnection(ConnectionType.CLIENT)
        self.socket.sendall(self.protocol.send(events.Request("localhost", f"/v1/rooms/{room}?token={token}")))

    def sync(self) -> None:
        self.protocol.receive_data(self.socket.recv(65_536))
        self.send(Kind.SYNC_REQUEST, b"\0")
        self.announce()

    def announce(self) -> None:
        self.clock += 1
        self.send(Kind.AWARENESS, encode_states([State(self.number, self.clock, b'{"name":"player %d"}' % self.number)]))

    def send(self, kind: Kind, payload: bytes) -> None:
        self.socket.sendall(self.protocol.send(events.BytesMessage(encode(kind, payload))))


def idle() -> bool:
    if files_allowed() < IDLE_CONNECTIONS + 100:
        sys.exit(f"the open file limit is too low for {IDLE_CONNECTIONS} connections")
    with agent_server() as agent, ExitStack() as cleanup:
        before = memory(agent.process.pid).rss >> 10
        clients: list[IdleClient] = []
        for first in range(0, IDLE_CONNECTIONS, 200):
            clients += [IdleClient(agent.browser_port, number) for number in range(first, first + 200)]
            for client in clients[first:]:
                cleanup.enter_context(client.socket)
                client.sync()
        for client in clients:
            client.announce()
        connected = b"pilotfish_room_connections %d" % IDLE_CONNECTIONS
        until(lambda: connected in get(agent.admin_port, "/metrics")[2], agent.process, "the connection count")
        used = memory(agent.process.pid).rss >> 10
    print(f"{IDLE_CONNECTIONS} idle connections in {IDLE_ROOMS} rooms: {used} MiB resident ({before} MiB before), target {IDLE_TARGET_MIB}")
    return used <= IDLE_TARGET_MIB
