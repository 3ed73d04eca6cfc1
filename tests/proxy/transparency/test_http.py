"""Ordinary, large, bursty and partly failing HTTP/1 traffic."""

import json
import socket
import subprocess
import time

import pytest

from tests.harness.wait import wait_until
from tests.proxy.transparency.clients import CLIENTS, Call, digest, httpx_client, script, stdlib_connection, with_curl, with_httpx
from tests.proxy.transparency.servers import HTTP_SERVERS, require
from tests.proxy.transparency.topology import concurrently

pytestmark = pytest.mark.xdist_group("transparency")

CALLS = {
    **{method: Call(method=method) for method in ("GET", "HEAD", "OPTIONS", "DELETE", "POST")},
    **{f"{method} with a body": Call(method=method, upload=100) for method in ("PUT", "PATCH", "DELETE", "PROPFIND")},
    **{f"status {status}": Call(script(status=status)) for status in (204, 304, 404, 500, 503)},
    "encoded path": Call(target="/a%2Fb//c/../d;v=1/%E2%82%AC?x=%20+&x=&y"),
    "unescaped query": Call(target='/?q=a>b&f[0]={"a":1}|^&p=100%'),
    "long target": Call(target="/?" + "a" * 3900),
    "credentials": Call({"Authorization": "Bearer " + "t" * 6000, "Cookie": "a=" + "c" * 6000, "X-Custom": 'a,  "b"'}),
    "many headers": Call({f"X-{number}": "v" for number in range(70)}),
    "cookies": Call(script(headers=[("Set-Cookie", "a=1; Expires=Fri, 01 Jan 2100 00:00:00 GMT"), ("Set-Cookie", "b=2")])),
    "unusual header values": Call(script(headers=[("X-Empty", ""), ("X-Name", "café"), ("X_Underscore", "1")])),
    "redirect": Call(script(status=302, headers=[("Location", "/next?a=b")])),
    "rate limited": Call(script(status=429, headers=[("Retry-After", "30")])),
    "range": Call({"Range": "bytes=0-1", **script(status=206, text="ab", headers=[("Content-Range", "bytes 0-1/9")])}),
    "conditional": Call({"If-None-Match": '"a"', **script(status=304, headers=[("ETag", '"a"')])}),
    "gzip": Call(script(gzip=True, repeat=100)),
    "upload": Call(method="POST", upload=1_200_000),
    "chunked upload": Call(method="POST", upload=300_000, chunked=True),
    "download": Call(script(text="0123456789", repeat=120_000)),
    "chunked download": Call(script(pieces=50)),
    "truncated download": Call(script(pieces=2, abort=True)),
    "after a failure": Call(method="POST", upload=10),
}
QUICK_PAIRS = {("curl", "gunicorn"), ("requests", "gunicorn"), ("httpx", "uvicorn"), ("curl", "uvicorn"), ("fetch", "node")}
PAIRS = [
    pytest.param(client, server, marks=() if (client, server) in QUICK_PAIRS else pytest.mark.slow)
    for client in CLIENTS
    for server in HTTP_SERVERS
]


def statuses(outcomes):
    return [outcome and outcome.status for outcome in outcomes]


def test_paths_cross_the_expected_agents(deployment):
    hops = []
    for path in deployment.paths:
        with httpx_client(path) as client:
            hops.append(client.get("/").headers["x-seen-via"].count("pilotfish"))
    assert hops == [0, 1, 1, 1, 2, 2]


@pytest.mark.parametrize(("client", "server"), PAIRS)
def test_everyday_calls(deployments, client, server):
    direct = deployments(server).compare(lambda path: dict(zip(CALLS, CLIENTS[client](path, CALLS.values()), strict=True)))
    assert statuses(direct.values()) == [call.expected_status for call in CALLS.values()]


@pytest.mark.parametrize("options", ["--http1.0", "--http2", "--proxytunnel", "-HExpect:100-continue", "-HConnection:close"])
def test_curl_options(deployment, options):
    calls = [Call(script(pieces=3)), Call(script(text="ok"), "POST", upload=100)]
    assert statuses(deployment.compare(lambda path: with_curl(path, calls, [options]))) == [200, 200]


def test_early_rejection_reaches_the_uploader(deployments):
    call = Call(script(early=True, status=413), "POST", upload=4_000_000)
    assert statuses(deployments("uvicorn").compare(lambda path: with_httpx(path, [call]) + with_curl(path, [call]))) == [413, 413]


def test_streams_are_not_buffered(deployment, tmp_path):
    def scenario(path):
        gate = tmp_path / path.name
        with httpx_client(path) as client, client.stream("GET", "/", headers=script(text="a\n", pieces=3, gate=str(gate))) as response:
            lines = response.iter_lines()
            first = next(lines)
            gate.touch()
            return [first, *lines]

    assert deployment.compare(scenario) == ["a"] * 3


def test_request_and_response_stream_at_once(deployments):
    def scenario(path):
        with stdlib_connection(path) as connection:
            connection.request("POST", "/", b"ping", {"Host": path.address, "Content-Length": "8", **script(duplex=True)})
            response = connection.getresponse()
            first = response.read(4)
            connection.send(b"pong")
            return first, response.read()

    assert deployments("node").compare(scenario) == (b"ping", b"pong")


def test_connection_survives_a_response_that_ends_before_the_upload(deployments):
    def scenario(path):
        with stdlib_connection(path) as connection:
            connection.request("POST", "/", b"ping", {"Host": path.address, "Content-Length": "8", **script(early=True, text="a")})
            first = connection.getresponse().read()
            connection.send(b"pong")
            connection.request("GET", "/", None, {"Host": path.address, **script(text="b")})
            return first, connection.getresponse().read()

    assert deployments("node").compare(scenario) == (b"a", b"b")


@pytest.mark.parametrize("size", [1, 1_000_000])
def test_request_trailers(deployments, size):
    def scenario(path):
        with stdlib_connection(path) as connection:
            body = b"%x\r\n%b\r\n0\r\nX-Sum: 1\r\n\r\n" % (size, b"a" * size)
            connection.request("POST", "/", body, {"Host": path.address, "Transfer-Encoding": "chunked", "Trailer": "X-Sum"})
            return json.load(connection.getresponse())["trailers"]

    assert deployments("node").compare(scenario) == {"x-sum": "1"}


def test_early_hints_and_trailers(deployments):
    steps = script(hints="</a.css>; rel=preload", trailers={"x-checksum": "1"}, pieces=1, text="\n")["X-Script"]

    def scenario(path):
        output = subprocess.check_output(["curl", "-qsi", "--proxy", path.proxy or "", "-H", f"X-Script: {steps}", path.url], text=True)
        return [line for line in output.lower().splitlines() if line.startswith(("http/", "link", "x-checksum"))]

    require("curl")
    assert deployments("node").compare(scenario) == [
        "http/1.1 103 early hints",
        "link: </a.css>; rel=preload",
        "http/1.1 200 ok",
        "x-checksum: 1",
    ]


def test_large_heads(deployments):
    calls = [
        Call({"Cookie": "a=" + "c" * 30_000}),
        Call(target="/?" + "a" * 16_000),
        Call({f"X-{number}": "v" for number in range(110)}),
        Call(script(headers=[("Set-Cookie", f"c{number}=" + "v" * 4000) for number in range(7)])),
    ]
    assert statuses(deployments("uvicorn").compare(lambda path: with_httpx(path, calls))) == [200] * 4


def test_responses_are_not_cached_by_default(deployment):
    cacheable = script(headers=[("Cache-Control", "max-age=60")])
    calls = [Call({"X-Custom": user, **cacheable}, target="/cacheable") for user in "ab"]
    first, second = deployment.compare(lambda path: with_httpx(path, calls))
    assert first.sha256 != second.sha256


def test_abandoned_streams_do_not_affect_later_calls(deployment):
    def scenario(path):
        with httpx_client(path) as client:
            for _ in range(8):
                with client.stream("GET", "/", headers=script(pieces=10, gap=0.05)) as response:
                    next(response.iter_raw())
            return client.post("/", headers=script(text="ok")).text

    assert deployment.compare(scenario) == "ok"


def test_failing_route_does_not_affect_a_healthy_one(deployment):
    calls = [Call(script(status=503), target="/bad")] * 25 + [Call()] + [Call(script(pieces=1, abort=True), target="/bad")] * 7 + [Call()]
    assert statuses(deployment.compare(lambda path: with_httpx(path, calls))) == [call.expected_status for call in calls]


@pytest.mark.parametrize("method", ["POST", "PATCH", "PUT", "GET"])
def test_failed_request_runs_once(deployment, tmp_path, method):
    def scenario(path):
        log = tmp_path / path.name
        return statuses(with_httpx(path, [Call(script(status=503, log=str(log)), method, upload=10)])), log.read_text()

    assert deployment.compare(scenario) == ([503], "called\n")


@pytest.mark.parametrize("users", [20, pytest.param(100, marks=pytest.mark.slow)])
def test_mixed_burst(deployment, users):
    kinds = [{}, {"delay": 0.3}, {"status": 500}, {"pieces": 4, "gap": 0.05}, {"repeat": 500}, {"pieces": 2, "abort": True}, {}]
    calls = [
        Call({"Cookie": f"user={user}", **script(**kinds[user % len(kinds)])}, "POST" if user % 2 else "GET", upload=user % 2 * 50_000)
        for user in range(users)
    ]
    direct = deployment.compare(lambda path: concurrently(lambda call: with_httpx(path, [call])[0], calls))
    assert statuses(direct) == [call.expected_status for call in calls]


@pytest.mark.slow
def test_large_bodies(deployment):
    calls = [
        Call(script(text="0123456789", repeat=100_000, pieces=40)),
        Call(method="PUT", upload=40_000_000),
        Call(method="POST", upload=40_000_000, chunked=True),
    ]
    direct = deployment.compare(lambda path: with_curl(path, calls))
    assert statuses(direct) == [200] * 3
    assert direct[0].sha256 == digest(calls[1].data)


def test_progress_responses_and_private_status_codes(deployments):
    calls = [Call(script(progress=40, text="ok")), Call(script(status=600, text="ok")), Call(script(status=999, text="ok"))]
    assert statuses(deployments("node").compare(lambda path: with_curl(path, calls))) == [200, 600, 999]


def test_host_and_forwarded_arrive_unchanged(deployments):
    sent = {"host": "Files.Example", "forwarded": "for=192.0.2.7;proto=https", "x-forwarded-port": "443"}
    for path in deployments("node").paths:
        if path.proxy is None:  # a forward proxy takes the host from the URL
            with httpx_client(path) as client:
                seen = client.get("/", headers=sent | script(echo=list(sent))).json()
            assert {name: seen[name] for name in sent} == sent, path.name


@pytest.mark.parametrize("steps", [{"pieces": 2, "gap": 600}, {"delay": 600}], ids=["streaming", "before the response"])
def test_server_learns_that_a_client_left(deployments, tmp_path, steps):
    def scenario(path):
        left, log = tmp_path / f"{path.name}.left", tmp_path / f"{path.name}.log"
        with stdlib_connection(path) as connection:
            connection.request("POST", "/", b"prompt", {"Host": path.address, **script(left=str(left), log=str(log), text="a", **steps)})
            wait_until(log.exists, "the request to arrive")
            if "pieces" in steps:
                with connection.getresponse() as response:
                    response.read(1)
        wait_until(left.exists, "the server to see the disconnect")
        return True

    assert deployments("node").compare(scenario)


def test_half_closed_client_may_read_a_large_response_slowly(deployments):
    steps = script(text="0123456789", repeat=800_000, delay=0.6)["X-Script"]

    def scenario(path):
        with stdlib_connection(path) as connection:
            connection.request("GET", "/", None, {"Host": path.address, "X-Script": steps})
            connection.sock.shutdown(socket.SHUT_WR)
            response = connection.getresponse()
            time.sleep(0.3)
            return len(response.read())

    assert concurrently(scenario, deployments("uvicorn").paths[1:]) == [8_000_000] * 5
