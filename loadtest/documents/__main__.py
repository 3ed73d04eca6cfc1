"""``python -m loadtest.documents``: read latency, bandwidth and scaling, on two real agents in two regions."""

import argparse
import json
import socket
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from compression import zstd
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from random import Random

import psutil

from loadtest.harness.processes import cpu_s
from pilotfish import Update
from tests.harness.documents.regions import DocumentRegions

WORDS = (Path(__file__).parents[2] / "LICENSE").read_text(encoding="utf-8").split()
RANDOM = Random(0)
PIPELINE = 100


def sentence(words: int = 20) -> str:
    return " ".join(RANDOM.choices(WORDS, k=words))


def post(path: str, body: object) -> bytes:
    data, key = json.dumps(body), RANDOM.randbytes(8).hex()
    return f"POST /v1/{path} HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: {key}\r\nContent-Length: {len(data)}\r\n\r\n{data}".encode()


def get(path: str) -> bytes:
    return f"GET /v1/{path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode()


def writes(numbers: Iterable[int]) -> list[bytes]:
    return [post(f"documents/bench/{number}", {"operations": Update().set("text", sentence()).operations}) for number in numbers]


class Connection:
    """A pipelining client that leaves most of the CPU to the agents."""

    def __init__(self, address: str) -> None:
        self._address = address
        self._connect()

    def _connect(self) -> None:
        host, port = self._address.split(":")
        self.socket = socket.create_connection((host, int(port)), timeout=90)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._reader = self.socket.makefile("rb")

    def receive(self) -> bytes:
        status, length = self._reader.readline(), 0
        while line := self._reader.readline().strip().lower():
            if line.startswith(b"content-length:"):
                length = int(line.partition(b":")[2])
        body = self._reader.read(length)
        if b" 200 " not in status:
            raise RuntimeError(f"{status!r} {body!r}")
        return body

    def call(self, request: bytes) -> bytes:
        self.socket.sendall(request)
        return self.receive()

    def load(self, requests: list[bytes]) -> None:
        for start in range(0, len(requests), PIPELINE):
            self.socket.sendall(b"".join(batch := requests[start : start + PIPELINE]))
            for _ in batch:
                self.receive()

    def pace(self, requests: list[bytes], rate: int) -> None:
        """Send on schedule, whether or not responses keep up."""
        with ThreadPoolExecutor(1) as pool:
            responses, start = pool.submit(lambda: [self.receive() for _ in requests]), time.monotonic()
            for number, request in enumerate(requests):
                time.sleep(max(start + number / rate - time.monotonic(), 0))
                self.socket.sendall(request)
            responses.result()

    def sync(self) -> None:
        self.call(get("documents/bench?limit=1&max_staleness=0s&timeout=60s"))

    def reconnect(self) -> None:
        self.close()
        self._connect()

    def close(self) -> None:
        self._reader.close()
        self.socket.close()


def timed(action: Callable[[], object]) -> float:
    start = time.perf_counter()
    action()
    return time.perf_counter() - start


def agents_cpu(regions: DocumentRegions) -> float:
    return sum(cpu_s(agent.pid) for agent in regions.agents.values())


def reads(regions: DocumentRegions, source: Connection, target: Connection) -> Iterator[str]:
    source.load(writes(range(2000)))
    target.sync()
    for name in ("first read after a change", "repeated read"):
        times = sorted(timed(partial(target.call, get(f"documents/bench/{number}"))) * 1000 for number in range(2000))
        yield f"{name}: p50 {times[1000]:.2f} ms, p99 {times[1980]:.2f} ms"


def bandwidth(regions: DocumentRegions, source: Connection, target: Connection) -> Iterator[str]:
    """All bytes between the agents, against sending the conversation's compressed JSON after each message."""
    traffic = partial(regions.agents["eu"].metric, "pilotfish_documents_replication_bytes_total")
    for length in (10, 100):
        before, full = traffic(direction="sent") + traffic(direction="received"), 0
        for number in range(300):
            conversation = f"{length}-{number // length}"
            source.call(post("personas/mira/messages", {"conversation": conversation, "author": "ann", "content": sentence()}))
            state = json.loads(source.call(get(f"personas/mira/messages?conversation={conversation}")))["messages"]
            full += len(zstd.compress(json.dumps(state).encode(), 1))
        target.sync()
        deltas = traffic(direction="sent") + traffic(direction="received") - before
        yield f"{length}-message history: {deltas / 300:.0f} B per message against {full / 300:.0f} B, {1 - deltas / full:.0%} less"


def scale(regions: DocumentRegions, source: Connection, target: Connection) -> Iterator[str]:
    sent = partial(regions.agents["eu"].metric, "pilotfish_documents_replication_bytes_total", direction="sent")
    for first, stored in ((0, 10_000), (10_000, 100_000)):
        seconds = timed(partial(source.load, writes(range(first, stored))))
        target.reconnect()  # the load can outlast two minutes, after which the agent closes an idle connection
        target.sync()
        before, cpu = sent(), agents_cpu(regions)
        source.pace(writes(RANDOM.sample(range(stored), 500)), 200)
        target.sync()
        cost = f"{(agents_cpu(regions) - cpu) / 500 * 1e6:.0f} µs of CPU and {(sent() - before) / 500:.0f} B per change"
        memory = " and ".join(f"{psutil.Process(agent.pid).memory_info().rss / 2**20:.0f}" for agent in regions.agents.values())
        yield f"{stored} documents: {memory} MiB resident, {cost}; loaded at {(stored - first) / seconds:.0f} writes/s"


def main() -> None:
    benchmarks = {benchmark.__name__: benchmark for benchmark in (reads, bandwidth, scale)}
    parser = argparse.ArgumentParser(prog="python -m loadtest.documents", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=benchmarks, default=benchmarks, help="benchmarks to run (default: all)")
    parser.add_argument("--postgres", action="store_true", help="store both regions in a temporary PostgreSQL server")
    parser.add_argument("--directory", help="where to put the SQLite files (default: the temporary directory)")
    options = parser.parse_args()
    for name in options.only:
        with ExitStack() as stack:
            directory, databases = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=options.directory))), {}
            if options.postgres:
                from tests.harness.postgres.server import PostgresServer

                server = stack.enter_context(PostgresServer(fsync="on", autovacuum="on"))
                databases = {region: server.create_database(region) for region in ("eu", "us")}
            regions = stack.enter_context(DocumentRegions(directory, "eu", "us", postgres=databases, relayed=False))
            source, target = (stack.enter_context(closing(Connection(regions.api(region)))) for region in ("eu", "us"))
            for line in benchmarks[name](regions, source, target):
                print(f"{name}: {line}", flush=True)


if __name__ == "__main__":
    main()
