"""Cache stampede benchmark: 1,000 simultaneous requests for one uncached key across 20 agents.

It counts upstream requests or object loads, and measures the wait beyond a single load. Four fleets are compared: no sharing, peer cache,
Redis, and both. It then kills the loading agent during a load.
"""

import asyncio
import json
import os
import sys
import tempfile
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median
from time import perf_counter
from typing import Any, Final

import uvloop

from loadtest.harness import builds, machine
from loadtest.harness.processes import Process, until
from tests.harness.net.addresses import loopback_address
from tests.harness.redis.servers import RedisServer

LOAD_S: Final = 0.05
"""Duration of an upstream request or an object load."""
BODY: Final = b"x" * 2_000
HOST: Final = "web.test"
PATIENCE_S: Final = 60.0
FLEETS: Final = {"nothing shared": (False, False), "homes": (True, False), "Redis": (False, True), "homes and Redis": (True, True)}


@dataclass(frozen=True)
class Sample:
    """Results for one key. Latencies run from sending to the complete response, minus the time of one load."""

    loads: int
    answered: int
    p50_ms: float
    p99_ms: float
    max_ms: float


class Origin:
    """A slow upstream that counts requests by target."""

    def __init__(self) -> None:
        self.asked: dict[str, int] = {}
        self.port = 0

    async def start(self) -> None:
        server = await asyncio.start_server(self._serve, "127.0.0.1", 0, backlog=4096)
        self.port = server.sockets[0].getsockname()[1]

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while head := await reader.readuntil(b"\r\n\r\n"):
                target = head.split(b" ", 2)[1].decode()
                self.asked[target] = self.asked.get(target, 0) + 1
                await asyncio.sleep(LOAD_S)
                writer.write(b"HTTP/1.1 200 OK\r\nCache-Control: public, max-age=600\r\nContent-Length: %d\r\n\r\n" % len(BODY) + BODY)
        except asyncio.IncompleteReadError, ConnectionError:
            writer.close()


class Agents:
    """A local fleet. `homes` enables the peer cache, and `redis` is a tier's address."""

    def __init__(self, folder: Path, python: str, cwd: Path, count: int, upstream: int, homes: bool, redis: str) -> None:
        hosts = [loopback_address() for _ in range(count)]  # one address per agent, with the default ports
        self.egress = [(host, 15001) for host in hosts]
        self.api = [(host, 15030) for host in hosts]
        self.processes: list[Process] = []
        admins = [(host, 15020) for host in hosts]
        for number, host in enumerate(hosts):
            config: dict[str, Any] = {
                "agent": {"id": f"agent-{number:02d}"},
                "listen": {"egress": f"{host}:15001", "admin": f"{host}:15020"},
                "services": {
                    "web": {
                        "hosts": [HOST],
                        "endpoints": [f"127.0.0.1:{upstream}"],
                        "cache": {"enabled": True, "tiers": bool(homes or redis)},
                    }
                },
                "api": {"listen": f"{host}:15030"},
                "objects": {"namespaces": {"load": {"ttl": "10m", "coherence": "ttl"}}},
            }
            if redis:
                config["tiers"] = {"l2": {"nodes": [redis], "timeout": "2s"}}
            if homes:
                seeds = [f"{each}:7946" for each in hosts[:2]]
                own = {"bind": f"{host}:7949", "timeout": "2s", "warm": {"enabled": False}}
                section = {"bind": f"{host}:7946", "preset": "local", "seeds": seeds, "plaintext": True, "peers": own}
                config["cluster"] = section
            file = folder / f"{number}.json"
            file.write_text(json.dumps(config), encoding="utf-8")
            self.processes.append(Process([python, "-m", "agent", "agent", "--config", str(file)], None, folder / f"{number}.log", cwd))
        for process, admin in zip(self.processes, admins, strict=True):
            until(lambda admin=admin: ask(admin, "/readyz") is not None, process, "an agent", PATIENCE_S)
        if homes:
            for process, admin in zip(self.processes, admins, strict=True):
                until(lambda admin=admin: _members(admin) == count, process, "the agents to know each other", PATIENCE_S)
        if redis:
            for process, api in zip(self.processes, self.api, strict=True):
                until(lambda api=api: _writable(api), process, "Redis", PATIENCE_S)

    def stop(self) -> None:
        for process in self.processes:
            process.kill()


def ask(address: tuple[str, int], path: str) -> Any:
    """Return the JSON response, or None unless the status is 200."""
    request = urllib.request.Request(f"http://{address[0]}:{address[1]}{path}", headers={"Host": "127.0.0.1"})
    try:
        with urllib.request.urlopen(request, timeout=5) as response:
            return json.load(response)
    except urllib.error.HTTPError:
        return None


def _writable(api: tuple[str, int]) -> bool:
    found = ask(api, "/v1/objects")
    return found is not None and found["tiers"][0]["writable"]


def _members(admin: tuple[str, int]) -> int:
    return len((ask(admin, "/cluster/cache") or {"spaces": {}})["spaces"].get("objects", {}).get("members", []))


async def answer_of(reader: asyncio.StreamReader) -> tuple[int, dict[str, str], bytes]:
    head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
    fields = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in head[1:] if line)}
    return int(head[0].split(" ")[1]), fields, await reader.readexactly(int(fields.get("content-length", "0")))


class ClientPool:
    """Clients that connect to every agent before sending any request."""

    def __init__(self, places: list[tuple[str, int]]) -> None:
        self._places = places
        self.waits: list[float] = []
        self.answered = 0
        self.loads = 0

    async def ask(self, each: int, target: str, host: str, put: str = "") -> Sample:
        """Send `each` requests to every agent. A client that gets the fill lease stores the object at `put`."""
        ends = [await asyncio.open_connection(*address) for address in self._places for _ in range(each)]
        try:
            await asyncio.gather(*(self._one(*end, target, host, put) for end in ends))
        finally:
            for _, writer in ends:
                writer.close()
        waits = sorted(1e3 * (wait - LOAD_S) for wait in self.waits)
        at = lambda share: waits[min(int(len(waits) * share), len(waits) - 1)] if waits else float("nan")  # noqa: E731
        return Sample(self.loads, self.answered, at(0.5), at(0.99), at(1.0))

    async def _one(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, target: str, host: str, put: str) -> None:
        began = perf_counter()
        writer.write(f"GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        try:
            status, fields, _ = await answer_of(reader)
            token = fields.get("pilotfish-fill")
            if put and status == 404 and token:
                self.loads += 1
                await asyncio.sleep(LOAD_S)
                head = f"PUT {put} HTTP/1.1\r\nHost: {host}\r\nPilotfish-Fill: {token}\r\nContent-Length: {len(BODY)}\r\n\r\n"
                writer.write(head.encode() + BODY)
                status, _, _ = await answer_of(reader)
            self.answered += 200 <= status < 300
            self.waits.append(perf_counter() - began)
        except asyncio.IncompleteReadError, ConnectionError:
            return  # its agent was killed


@contextmanager
def fleet(folder: Path, python: str, cwd: Path, count: int, origin: Origin, name: str) -> Iterator[Agents]:
    homes, wants = FLEETS[name]
    redis = RedisServer() if wants else None
    address = Path(tempfile.mkdtemp(dir=folder))
    agents = None
    try:
        agents = Agents(address, python, cwd, count, origin.port, homes, redis.address if redis is not None else "")
        yield agents
    finally:
        if agents is not None:
            agents.stop()
        if redis is not None:
            redis.stop()


async def responses(agents: Agents, origin: Origin, each: int, target: str) -> Sample:
    sample = await ClientPool(agents.egress).ask(each, target, HOST)
    return Sample(origin.asked.get(target, 0), *list(asdict(sample).values())[1:])


async def objects(agents: Agents, each: int, key: str) -> Sample:
    return await ClientPool(agents.api).ask(each, f"/v1/objects/load/{key}?lease=10s&wait=30s", "127.0.0.1", f"/v1/objects/load/{key}")


async def killed(agents: Agents, origin: Origin, each: int, target: str) -> Sample:
    """Kill the loading agent while the others wait. Return the load count and the survivors' results."""
    first = asyncio.ensure_future(ClientPool(agents.egress[:1]).ask(1, target, HOST))
    while not origin.asked.get(target):  # noqa: ASYNC110 - what is waited for is another process's
        await asyncio.sleep(0.001)
    others = asyncio.ensure_future(ClientPool(agents.egress[1:]).ask(each, target, HOST))
    await asyncio.sleep(LOAD_S / 3)
    agents.processes[0].kill()
    sample = await others
    await first
    return Sample(origin.asked[target], *list(asdict(sample).values())[1:])


async def measure(python: str, cwd: Path, count: int, requests: int, rounds: int, names: list[str]) -> dict[str, dict[str, Any]]:
    found: dict[str, dict[str, Any]] = {}
    origin = Origin()
    await origin.start()
    each = max(1, requests // count)
    loop = asyncio.get_running_loop()
    with tempfile.TemporaryDirectory(prefix="pilotfish-stampede-") as folder:
        for name in names:
            making = fleet(Path(folder), python, cwd, count, origin, name)
            agents = await loop.run_in_executor(None, making.__enter__)  # readiness may query the origin, which runs in this loop
            try:
                await responses(agents, origin, 1, f"/{name.replace(' ', '-')}/warm-up")
                await objects(agents, 1, f"{name.replace(' ', '-')}-warm-up")
                rows = [await responses(agents, origin, each, f"/{name.replace(' ', '-')}/{number}") for number in range(rounds)]
                things = [await objects(agents, each, f"{name.replace(' ', '-')}-{number}") for number in range(rounds)]
                dead = await killed(agents, origin, each, f"/{name.replace(' ', '-')}/killed") if name != "nothing shared" else None
            finally:
                await loop.run_in_executor(None, making.__exit__, None, None, None)
            found[name] = {
                "responses": _aggregate(rows),
                "objects": _aggregate(things),
                "killed": asdict(dead) if dead is not None else None,
            }
            print(row(name, found[name]), file=sys.stderr)
    return found


def _aggregate(samples: list[Sample]) -> dict[str, Any]:
    """Aggregate rounds: maximum loads, minimum responses and median latencies."""
    return {
        "loads": max(sample.loads for sample in samples),
        "answered": min(sample.answered for sample in samples),
        **{name: round(median(getattr(sample, name) for sample in samples), 1) for name in ("p50_ms", "p99_ms", "max_ms")},
    }


def row(name: str, found: dict[str, Any]) -> str:
    cells = [name]
    for kind in ("responses", "objects", "killed"):
        each = found[kind]
        cells.append(f"{each['loads']}, {each['p50_ms']:.0f} / {each['p99_ms']:.0f} ms ({each['answered']})" if each else "")
    return "| " + " | ".join(cells) + " |"


def main(count: int, requests: int, rounds: int, compiled: bool, python: str | None, as_json: bool, names: list[str]) -> int:
    """Return 0 if every fleet with sharing loaded each key once."""
    unknown = [name for name in names if name not in FLEETS]
    if unknown:
        sys.exit(f"unknown: {', '.join(unknown)}; fleets are {', '.join(FLEETS)}")
    cwd = Path(tempfile.gettempdir()) if python else builds.build(compiled)
    os.environ["PYTHONDONTWRITEBYTECODE"] = "1"
    found = uvloop.run(measure(python or sys.executable, cwd, count, requests, rounds, names))
    whole = {
        "machine": machine.describe(),
        "agents": count,
        "requests": requests,
        "rounds": rounds,
        "load_ms": LOAD_S * 1e3,
        "fleets": found,
    }
    if as_json:
        print(json.dumps(whole, indent=1))
    else:
        print(f"{requests:,} requests for an uncached key, at {count} agents; a load takes {LOAD_S * 1e3:.0f} ms\n")
        print("| fleet | responses: loads, p50 / p99 beyond a load (answered) | objects: the same | the loader's agent killed |")
        print("|---|---|---|---|")
        print("\n".join(row(name, each) for name, each in found.items()))
    failures = [
        name
        for name, each in found.items()
        if name != "nothing shared" and (each["responses"]["loads"], each["objects"]["loads"]) != (1, 1)
    ]
    return 1 if failures else 0
