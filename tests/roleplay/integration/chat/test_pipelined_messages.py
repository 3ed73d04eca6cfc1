"""Messages that arrive together succeed or fail alone, and a repeated one is stored once."""

import json
import os
import signal
import socket

import pytest

from tests.harness.documents.regions import DocumentRegions


def exchange(address, *requests):
    """Send the requests in one segment. Each is a query, an idempotency key and a body."""
    data = b""
    for query, key, fields in requests:
        body = json.dumps({"author": "ann", "content": "hello", **fields}).encode()
        head = f"POST /v1/personas/mira/messages?{query} HTTP/1.1\r\nHost: localhost\r\nIdempotency-Key: {key}\r\n"
        data += f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), timeout=60) as connection, connection.makefile("rb") as responses:
        connection.sendall(data)
        return [read_response(responses) for _ in requests]


def read_response(responses):
    status = int(responses.readline().split()[1])
    headers = dict(line.decode().lower().split(": ", 1) for line in iter(responses.readline, b"\r\n"))
    return status, json.loads(responses.read(int(headers["content-length"])))


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with DocumentRegions(tmp_path_factory.mktemp("records"), "eu", "eu-client", relayed=False) as fleet:
        fleet.client("eu-client").persona("mira").add_message("ann/first", "ann", "hello")
        fleet.client("eu-client").persona("mira").add_message("ann/first", "ann", "again")
        yield fleet


def stored(fleet, conversation):
    return [message.id for message in fleet.client("eu").persona("mira").history(conversation)]


@pytest.mark.parametrize("agent", ["eu", "eu-client"])
def test_faulty_messages_fail_alone(fleet, agent):
    chat = {"conversation": f"ann/mixed-{agent}"}
    responses = exchange(
        fleet.api(agent),
        ("timeout=30s", "first", chat),
        ("timeout=30s", "malformed", {**chat, "content": 7}),
        ("timeout=2s", "orphan", {**chat, "reply_to": "missing"}),
        ("timeout=30s&session=nonsense", "session", chat),
        ("timeout=30s", "last", chat),
    )
    assert [body.get("error") for _, body in responses] == [None, "bad_request", "unknown_cause", "bad_request", None]
    assert stored(fleet, chat["conversation"]) == ["first", "last"]


def test_a_repeated_request_is_recognized(fleet):
    chat = {"conversation": "ann/repeated"}
    address = fleet.api("eu-client")
    (written,) = exchange(address, ("timeout=30s", "key", chat))
    repeated, changed = exchange(address, ("timeout=30s", "key", chat), ("timeout=30s", "key", {**chat, "content": "bye"}))
    assert repeated == written
    assert (changed[0], changed[1]["error"]) == (422, "idempotency_mismatch")
    assert stored(fleet, chat["conversation"]) == ["key"]


def test_message_to_a_hung_owner_has_an_unknown_outcome(fleet):
    request = "timeout=200ms", "hung", {"conversation": "ann/hung"}
    os.kill(fleet.agents["eu"].pid, signal.SIGSTOP)
    try:
        ((status, body),) = exchange(fleet.api("eu-client"), request)
    finally:
        os.kill(fleet.agents["eu"].pid, signal.SIGCONT)
    assert status in (503, 504)
    assert body["applied"] == "unknown"
    assert exchange(fleet.api("eu-client"), ("timeout=30s", *request[1:]))[0][0] == 200
    assert stored(fleet, "ann/hung") == ["hung"]
