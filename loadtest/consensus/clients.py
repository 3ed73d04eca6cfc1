"""Drives each system with h2load through its native API: gRPC for etcd, HTTP/1.1 for Pilotfish."""

import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

KEYS = 1000
"""Pilotfish's clients cycle through this many keys. etcd's use one, because its keys are in the body and h2load sends one body."""
VALUE = b"v" * 64


@dataclass(frozen=True)
class Result:
    latencies_us: list[int]
    """Of the successful requests."""
    errors: int
    body_bytes: int


class Client:
    """One h2load process that keeps `in_flight` requests open. Raises RuntimeError if h2load is missing or fails."""

    def __init__(self, api: str, port: int, operation: str, in_flight: int, seconds: int, prefix: str, folder: Path) -> None:
        if shutil.which("h2load") is None:
            raise RuntimeError("h2load: not installed (Debian and Ubuntu: apt-get install nghttp2-client)")
        folder.mkdir()
        self._log = folder / "requests"
        paths, body, options = _grpc(operation, in_flight, prefix) if api == "etcd" else _http(api, operation, in_flight, prefix)
        (folder / "urls").write_text("".join(f"http://127.0.0.1:{port}{path}\n" for path in paths), encoding="utf-8")
        if body:
            (folder / "body").write_bytes(body)
            options.append(f"--data={folder / 'body'}")
        command = ["h2load", f"--duration={seconds}", f"--input-file={folder / 'urls'}", f"--log-file={self._log}", *options]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def result(self) -> Result:
        """Wait for the run to end."""
        report = self._process.communicate()[0]
        data = re.search(r"\((\d+)\) data", report)
        failed = re.search(r"(\d+) failed", report)
        if self._process.returncode or data is None or failed is None:
            raise RuntimeError(f"h2load failed:\n{report}")
        rows = [line.split() for line in self._log.read_text(encoding="utf-8").splitlines()]
        return Result([int(row[2]) for row in rows if row[1] == "200"], int(failed[1]), int(data[1]))


def _http(api: str, operation: str, in_flight: int, prefix: str) -> tuple[list[str], bytes, list[str]]:
    options = ["--h1", f"--clients={in_flight}"]
    if api == "nginx":
        return [f"/plain/{len(VALUE)}"], b"", options
    query = "?consistency=lease" if operation == "lease" else ""
    paths = [f"/v1/kv/{path}{query}" for path in keys(api, prefix)]
    if operation == "put":
        return paths, VALUE, [*options, "--header=:method: PUT", "--header=content-type: application/octet-stream"]
    return paths, b"", options


def _grpc(operation: str, in_flight: int, prefix: str) -> tuple[list[str], bytes, list[str]]:
    """Like etcd's own client, this multiplexes all calls on one connection."""
    message = _field(1, keys("etcd", prefix)[0].encode()) + (_field(2, VALUE) if operation == "put" else b"")
    options = ["--clients=1", f"--max-concurrent-streams={in_flight}", "--header=content-type: application/grpc", "--header=te: trailers"]
    return [f"/etcdserverpb.KV/{'Put' if operation == 'put' else 'Range'}"], b"\0" + len(message).to_bytes(4) + message, options


def _field(number: int, value: bytes) -> bytes:
    """A protobuf bytes field of under 128 bytes."""
    return bytes((number << 3 | 2, len(value))) + value


def keys(api: str, prefix: str) -> list[str]:
    """The keys that a client writes and reads."""
    return [f"bench/{prefix}/{number:04}" for number in range(1 if api == "etcd" else KEYS)]
