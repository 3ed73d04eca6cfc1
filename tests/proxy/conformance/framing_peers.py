"""``python -m tests.proxy.conformance.framing_peers``: compare how the installed proxies handle the framing vectors.

Pilotfish, Envoy, HAProxy and nginx get the same bytes, one connection per vector, in front of a recording upstream. Forwarded bytes that
the strict parser rejects count as unsound. The peers use the load test's configurations. ``--page`` prints framing.md.
"""

import argparse
import contextlib
import re
import socket
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from agent.core.http.body import RequestBody
from agent.core.http.errors import BadMessage
from agent.core.http.head import parse_request_head
from loadtest.proxy.proxies import ProxyEnvironment, SkippedProxy, find
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.wait import wait_until
from tests.proxy.conformance.framing_vectors import BODY_BYTES_MAX, VECTORS, Vector

NAMES = ("pilotfish", "envoy", "haproxy", "nginx")
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok"
QUIET_S = 0.25
"""Seconds of silence after which no more data is expected."""


class Recorder:
    """An upstream that responds at the first empty line, keeps reading and records every byte."""

    def __init__(self) -> None:
        self.raw: list[bytearray] = []
        self.busy = 0
        self._lock = threading.Lock()
        self._listener = socket.create_server(("127.0.0.1", 0), backlog=256)
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                sock, _ = self._listener.accept()
            except OSError:
                return
            record = bytearray()
            with self._lock:
                self.raw.append(record)
                self.busy += 1
            threading.Thread(target=self._serve, args=(sock, record), daemon=True).start()

    def _serve(self, sock: socket.socket, record: bytearray) -> None:
        with contextlib.suppress(OSError), sock:
            sock.settimeout(QUIET_S / 2)
            answered = False
            while data := sock.recv(65_536):
                record += data
                if not answered and re.search(rb"\r?\n\r?\n", record):
                    sock.sendall(ANSWER)
                    answered = True
        with self._lock:
            self.busy -= 1

    def close(self) -> None:
        self._listener.close()


@dataclass
class Outcome:
    """One proxy's result for one vector."""

    statuses: list[int] = field(default_factory=list)
    closed: bool = False
    reached: list[bytes] = field(default_factory=list)
    """The bytes received on each upstream connection."""
    faults: list[str] = field(default_factory=list)
    """The strict parser's errors for the forwarded bytes."""

    @property
    def verdict(self) -> str:
        """refused: the upstream got nothing. rewritten: it got sound requests. unsound: it got something else."""
        if not any(self.reached):
            return "refused" if self.statuses or self.closed else "silent"
        return "unsound" if self.faults else "rewritten"

    def shown(self) -> str:
        answer = " ".join(map(str, self.statuses)) or ("closed" if self.closed else "no answer")
        return f"{answer}, **{self.verdict}**" if self.verdict == "unsound" else f"{answer}, {self.verdict}"


def faults_of(raw: bytes) -> list[str]:
    """The strict parser's errors for the forwarded bytes. An incomplete but so far valid message is not an error."""
    found = []
    while raw:
        end = raw.find(b"\r\n\r\n") + 4
        if end < 4:
            return [*found, "a bare LF"] if raw.count(b"\n") != raw.count(b"\r\n") else found
        try:
            head = parse_request_head(raw[:end], 4096, 1_000_000)
            raw = raw[end:]
            if head.has_body:
                body = RequestBody(head.content_length, 0, 1_000_000, 4096)
                body.feed(raw)
                raw = body.rest if body.done else b""
        except BadMessage as error:
            return [*found, error.reason]
    return found


def send(port: int, vector: Vector, recorder: Recorder) -> Outcome:
    """One vector on a connection of its own."""
    before = len(recorder.raw)
    outcome = Outcome()
    answer = b""
    with socket.create_connection(("127.0.0.1", port), 10.0) as sock:
        with contextlib.suppress(OSError):
            sock.sendall(vector.raw)
        sock.settimeout(QUIET_S * 2)
        with contextlib.suppress(OSError):
            while data := sock.recv(65_536):
                answer += data
            outcome.closed = True
    with contextlib.suppress(AssertionError):
        wait_until(lambda: recorder.busy == 0, "the upstream to have all that comes")
    outcome.statuses = [int(status) for status in re.findall(rb"HTTP/1\.[01] (\d{3})", answer)]
    outcome.reached = [bytes(raw) for raw in recorder.raw[before:]]
    outcome.faults = [fault for raw in outcome.reached for fault in faults_of(raw)]
    return outcome


@dataclass
class Peer:
    """A running proxy."""

    name: str
    version: str
    port: int
    recorder: Recorder


@contextlib.contextmanager
def running(name: str, directory: Path) -> Iterator[Peer | SkippedProxy]:
    """Start one proxy in front of its own recorder."""
    recorder = Recorder()
    try:
        if name == "pilotfish":
            service = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{recorder.port}"], "outlier": {"enabled": False}}
            config = {"services": {"web": {**service, "breaker": {"enabled": False}}}, "http": {"body_bytes_max": BODY_BYTES_MAX}}
            with AgentProcess(config) as agent:
                yield Peer(name, "this checkout", agent.egress[1], recorder)
            return
        proxy = find(name, ProxyEnvironment(directory, recorder.port))
        if isinstance(proxy, SkippedProxy):
            yield proxy
            return
        try:
            proxy.start()
            yield Peer(name, proxy.version, proxy.port, recorder)
        finally:
            proxy.stop()
    finally:
        recorder.close()


def run(name: str, vectors: Iterable[Vector], directory: Path) -> tuple[str, list[Outcome]] | SkippedProxy:
    """A proxy's version and outcomes, one for each vector."""
    with running(name, directory) as peer:
        if isinstance(peer, SkippedProxy):
            return peer
        with RawClient(("127.0.0.1", peer.port)) as client:
            assert client.get("/good").status == 200
        return peer.version, [send(peer.port, vector, peer.recorder) for vector in vectors]


def compare(vectors: list[Vector], names: Iterable[str] = NAMES) -> dict[str, tuple[str, list[Outcome]] | SkippedProxy]:
    """Run the vectors through every proxy."""
    names = list(names)
    with tempfile.TemporaryDirectory(prefix="framing-") as directory, ThreadPoolExecutor(len(names)) as pool:
        return dict(zip(names, pool.map(lambda name: run(name, vectors, Path(directory)), names), strict=True))


def summary(vectors: list[Vector], results: dict[str, tuple[str, list[Outcome]] | SkippedProxy]) -> str:
    """The proxies' versions, and their verdicts counted by group."""
    there = {name: result for name, result in results.items() if not isinstance(result, SkippedProxy)}
    lines = [f"- {name}: {result.reason if isinstance(result, SkippedProxy) else result[0]}" for name, result in results.items()]
    lines += ["", "| vectors | " + " | ".join(there) + " |", "|---|" + "---|" * len(there)]
    groups = [*dict.fromkeys(vector.group for vector in vectors), ""]
    for group in groups:
        cells = []
        for _, outcomes in there.values():
            counts = Counter(one.verdict for vector, one in zip(vectors, outcomes, strict=True) if group in ("", vector.group))
            cells.append(", ".join(f"{counts[key]} {key}" for key in ("refused", "rewritten", "unsound", "silent") if counts[key]))
        size = sum(group in ("", vector.group) for vector in vectors)
        lines.append(f"| {group or 'all'} ({size}) | " + " | ".join(cells) + " |")
    return "\n".join(lines) + "\n"


def differences(vectors: list[Vector], results: dict[str, tuple[str, list[Outcome]] | SkippedProxy]) -> str:
    """Each vector that the proxies treat differently. Two statuses mean that the trailing bytes were answered as a second request."""
    there = {name: result for name, result in results.items() if not isinstance(result, SkippedProxy)}
    lines = ["| vector | " + " | ".join(there) + " |", "|---|" + "---|" * len(there)]
    for index, vector in enumerate(vectors):
        row = [outcomes[index] for _, outcomes in there.values()]
        if len({one.verdict for one in row}) > 1:
            lines.append(f"| {vector.group}: {vector.name.replace('|', '/')} | " + " | ".join(one.shown() for one in row) + " |")
    return "\n".join(lines) + "\n"


HEAD = f"""\
# HTTP framing and request smuggling

{len(VECTORS)} requests with ambiguous or invalid HTTP/1 framing (`tests/proxy/conformance/framing_vectors.py`) are sent
through each proxy to a recording upstream. The proxies' configurations are in `loadtest/peers`. Generated by
`python -m tests.proxy.conformance.framing_peers --page > tests/proxy/conformance/framing.md`.

- **refused**: nothing reached the upstream.
- **rewritten**: the proxy chose an interpretation and forwarded valid HTTP. An earlier hop might have read it differently.
- **unsound**: the upstream received something that a strict parser rejects.
- **silent**: no response, close or forwarding within half a second.

Accepting a vector is not always a bug: RFC 9112 allows bare LF line endings, and size limits vary. Without `--page`, the command
lists each vector that the proxies treat differently.

"""


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.proxy.conformance.framing_peers", description=__doc__)
    parser.add_argument("--page", action="store_true", help="print tests/proxy/conformance/framing.md, which has only the summary")
    parser.add_argument("--only", action="append", choices=NAMES, help="this proxy; may be repeated")
    parser.add_argument("--explain", action="store_true", help="also what the strict parser has against what reached the upstreams")
    args = parser.parse_args()
    results = compare(VECTORS, args.only or NAMES)
    if args.page:
        print(HEAD + summary(VECTORS, results), end="")
    else:
        print(summary(VECTORS, results), differences(VECTORS, results), sep="\n", end="")
    if args.explain:
        for name, result in results.items():
            if not isinstance(result, SkippedProxy):
                for vector, outcome in zip(VECTORS, result[1], strict=True):
                    if outcome.faults:
                        print(f"{name}: {vector.group}: {vector.name}: {'; '.join(outcome.faults)}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
