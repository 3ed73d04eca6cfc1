"""HTTP clients behind one interface: a path and a list of calls in, one `Outcome` per call out (None if the transfer failed)."""

import contextlib
import hashlib
import http.client
import json
import ssl
import subprocess
from dataclasses import asdict, dataclass, field
from typing import NamedTuple

import httpx
import requests

from tests.proxy.transparency.servers import HERE, require

TIMEOUT_S = 180
IGNORED_HEADERS = {"date", "connection", "keep-alive", "transfer-encoding", "via", "x-seen-via", "x-request-id", "cache-status"}
"""Hop-by-hop and time-dependent response headers, and those that the agent adds."""
_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
"""Saves httpx from loading the certificate bundle for every client."""


def script(**steps):
    """The request header that tells the application how to respond; see app.py."""
    return {"X-Script": json.dumps(steps)}


@dataclass(frozen=True)
class Call:
    headers: dict = field(default_factory=dict)
    method: str = "GET"
    target: str = "/"
    upload: int = 0
    """Body size in bytes."""
    chunked: bool = False

    @property
    def data(self):
        return (b"0123456789" * (self.upload // 10 + 1))[: self.upload]

    @property
    def body(self):
        return iter([self.data[:7], self.data[7:]]) if self.chunked else self.data or None

    @property
    def expected_status(self):
        steps = json.loads(self.headers.get("X-Script", "{}"))
        return None if steps.get("abort") else steps.get("status", 200)


class Outcome(NamedTuple):
    status: int
    headers: list
    sha256: str


def digest(data):
    return hashlib.sha256(data).hexdigest()


def _outcome(status, headers, sha256):
    kept = [(name.lower(), value) for name, value in headers if name.lower() not in IGNORED_HEADERS]
    return Outcome(status, sorted(kept, key=lambda pair: pair[0]), sha256)


def httpx_client(path):
    return httpx.Client(base_url=path.url, proxy=path.proxy, timeout=TIMEOUT_S, verify=_TLS)


def with_httpx(path, calls):
    def send(call):
        try:
            response = client.request(call.method, call.target, headers=call.headers, content=call.body)
        except httpx.TransportError:
            return None
        return _outcome(response.status_code, response.headers.multi_items(), digest(response.content))

    with httpx_client(path) as client:
        return [send(call) for call in calls]


def with_requests(path, calls):
    def send(call):
        try:
            response = session.request(
                call.method, path.url + call.target, headers=call.headers, data=call.body, timeout=TIMEOUT_S, allow_redirects=False
            )
        except requests.RequestException:
            return None
        return _outcome(response.status_code, response.raw.headers.items(), digest(response.content))

    with requests.Session() as session:
        session.proxies = {"http": path.proxy} if path.proxy else {}
        return [send(call) for call in calls]


def with_curl(path, calls, options=()):
    def send(call):
        command = ["curl", "-q", "--silent", "--globoff", "--path-as-is", "--compressed", "--proxy", path.proxy or "", *options]
        command += ["--dump-header", "/dev/stderr"]
        command += ["--head", "--output", "/dev/null"] if call.method == "HEAD" else ["--request", call.method]
        if call.upload:
            command += ["--data-binary", "@-"]
        for name, value in (call.headers | ({"Transfer-Encoding": "chunked"} if call.chunked else {})).items():
            command += ["--header", f"{name}: {value}"]
        done = subprocess.run([*command, path.url + call.target], input=call.data, capture_output=True, timeout=TIMEOUT_S, check=False)
        if done.returncode:
            return None
        status, *lines = done.stderr.decode("latin-1").split("\r\n\r\n")[-2].split("\r\n")
        headers = [(name, value.strip()) for name, value in (line.split(":", 1) for line in lines)]
        return _outcome(int(status.split()[1]), headers, digest(done.stdout))

    require("curl")
    return [send(call) for call in calls]


def with_fetch(path, calls):
    require("node")
    job = json.dumps({"url": path.url, "proxy": path.proxy, "calls": [asdict(call) for call in calls]})
    output = subprocess.check_output(["node", HERE / "fetch.mjs"], input=job.encode(), timeout=TIMEOUT_S)
    return [result and _outcome(*result) for result in json.loads(output)]


def stdlib_connection(path):
    """A connection for tests that control each write. Send `path.address` as the Host header."""
    return contextlib.closing(http.client.HTTPConnection((path.proxy or path.url).removeprefix("http://"), timeout=TIMEOUT_S))


def openai_client(path):
    import openai  # a slow import, which test collection should not pay for

    transport = openai.DefaultHttpxClient(proxy=path.proxy, verify=_TLS)
    return openai.OpenAI(base_url=f"{path.url}/v1", api_key="test", http_client=transport)


CLIENTS = {"curl": with_curl, "requests": with_requests, "httpx": with_httpx, "fetch": with_fetch}
