"""A reload closes every kind of open request that lost its right, and no other."""

import socket
from contextlib import ExitStack, suppress

import pytest

from tests.harness.access import STATE, sdk, send, token
from tests.harness.agent import AgentProcess
from tests.harness.wait import wait_until

UPGRADE = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"
STREAMS = [
    ("GET /cluster/events", ""),
    ("GET /v1/watch?key=a", ""),
    ("GET /v1/watch?key=a", UPGRADE),
    ("GET /v1/elections/a/observe", ""),
    ("GET /v1/rooms/a", UPGRADE),
]
WAITS = [
    ("GET /v1/events?key=a&after=0&wait=60s", ""),
    ("GET /v1/documents/a?wait=60s", ""),
    ("POST /v1/locks/a", '{"ttl": "1h", "wait": "10m"}'),
]


def grants(prefix):
    return [{"resource": resource, "prefix": prefix, "allow": "write"} for resource in ("state", "documents", "rooms", "admin")]


def read_until_closed(connection):
    data = b""
    with suppress(ConnectionResetError):
        while chunk := connection.recv(65536):
            data += chunk
            assert data.count(b"still here") < 3, "the stream stays open"
    return data


@pytest.mark.parametrize("change", [{"tokens": [token("admin", "admin")]}, {"grants": {"game": grants("other")}}], ids=["token", "grant"])
def test_revocation_closes_open_requests(tmp_path, change):
    access = {"tokens": [token("admin", "admin"), token("game")], "grants": {"game": grants("")}}
    with AgentProcess({**STATE, "documents": {"data": str(tmp_path)}, "access": access}) as agent, ExitStack() as stack:

        def start(line, headers="", body="", secret="game"):
            host, port = agent.addresses["api"][0].split(":") if "/v1/" in line else agent.admin
            connection = stack.enter_context(socket.create_connection((host, int(port)), 60))
            headers += f"Content-Length: {len(body)}\r\n" if body else ""
            connection.sendall(f"{line} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {secret}\r\n{headers}\r\n{body}".encode())
            return connection

        admin = stack.enter_context(sdk(agent, "admin"))
        admin.kv.put("ready", "")
        assert send(agent, "admin", "POST /v1/locks/a", {"ttl": "1h"})[0] == 200
        waits = [start(line, body=body) for line, body in WAITS]
        streams, kept = [start(*stream) for stream in STREAMS], start("GET /v1/watch?key=a", secret="admin")
        assert {stream.recv(12) for stream in (*streams, kept)} == {b"HTTP/1.1 200", b"HTTP/1.1 101"}
        wait_until(lambda: b'"waiting":1' in send(agent, "admin", "GET /v1/locks/a")[1], "the lock's waiter")

        agent.write({**agent.config, "access": {**access, **change}})
        assert send(agent, "admin", "POST /reload")[0] == 200
        admin.kv.put("a", "private")
        assert [read_until_closed(wait) for wait in waits] == [b""] * len(WAITS)
        assert not any(b"private" in read_until_closed(stream) for stream in streams)
        assert any(b"private" in line for line in stack.enter_context(kept.makefile("rb")))
