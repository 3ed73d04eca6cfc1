"""Runs an operation through each interface, and measures the caller's CPU time in µs."""

import json
import resource
import subprocess
import sys
import time
from http.client import HTTPConnection
from itertools import count
from pathlib import Path

from loadtest.interfaces.operations import Action, Operation, Request
from loadtest.interfaces.samples import Sample
from tests.across.compat.builds import Build
from tests.harness.programs import require_program


def own_cost_us(action: Action, calls: int) -> float:
    before_s = time.process_time()
    for _ in range(calls):
        action()
    return 1e6 * (time.process_time() - before_s) / calls


class PlainClient:
    """The standard library's HTTP client and JSON codec, without retries, sessions or result types."""

    def __init__(self, address: str) -> None:
        self._connection = HTTPConnection(address, timeout=60)
        self._numbers = count()

    def send(self, requests: list[Request]) -> None:
        for method, path, body in requests:
            text = None if body is None else json.dumps(body, ensure_ascii=False).replace('"NUMBER"', str(next(self._numbers)))
            self._connection.request(method, path, text and text.encode())
            response = self._connection.getresponse()
            data = response.read()
            if response.status >= 300:
                raise RuntimeError(f"{method} {path}: {response.status} {data[:200]!r}")
            if data.startswith(b"{"):
                json.loads(data)

    def close(self) -> None:
        self._connection.close()


class NodeClient:
    """One Node.js process, so that its just-in-time compiler stays warm."""

    def __init__(self, address: str) -> None:
        command = [require_program("node"), str(Path(__file__).with_name("client.mjs"))]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env={"PILOTFISH_API": address}, text=True)

    def costs_us(self, operation: Operation, sample: Sample, calls: int) -> tuple[float, float]:
        """Through the SDK, and with node:http alone."""
        assert self._process.stdin is not None and self._process.stdout is not None
        job = {"operation": operation.name, "sample": sample._replace(items=[])._asdict(), "requests": operation.requests, "calls": calls}
        print(json.dumps(job), file=self._process.stdin, flush=True)
        sdk_us, plain_us = json.loads(self._process.stdout.readline())
        return sdk_us, plain_us

    def close(self) -> None:
        self._process.communicate(timeout=30)


def command_cost_us(build: Build, address: str, arguments: tuple[str, ...]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    environ = build.environ | {"PILOTFISH_API": address}
    subprocess.run([sys.executable, "-m", "agent", *arguments], cwd=build.directory, env=environ, capture_output=True, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1e6 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)
