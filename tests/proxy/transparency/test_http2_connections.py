"""Streams that share HTTP/2 connections across two sidecars, with a server that is stalled, leaving or frozen."""

import contextlib
import socket
import time

import ngh2
import pytest

from agent.proxy.downstream.phases import LINGER_S
from tests.harness.proxy.http2 import Peer, encode
from tests.harness.proxy.sidecars import sidecars
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("transparency")

GRPC = [("content-type", "application/grpc"), ("te", "trailers")]


class Rig:
    def __init__(self, stack):
        self.stack = stack
        self.listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.listener.settimeout(60)
        self.agents = stack.enter_context(sidecars(f"127.0.0.1:{self.listener.getsockname()[1]}"))

    def client(self):
        return self.stack.enter_context(Peer.connect(self.agents[0].egress))

    def accept(self):
        return self.stack.enter_context(Peer(self.listener.accept()[0], ngh2.Role.SERVER))


@pytest.fixture
def rig():
    with contextlib.ExitStack() as stack:
        yield Rig(stack)


def upload(client, size):
    """Start a call, and send as much of it as the windows allow."""
    stream = client.request("app", headers=GRPC, method="POST", end=False)
    client.send(stream, bytes(size))
    return stream


def pump(client, stream):
    wait_until(lambda: client.sync() or client.flush() or not client.engine.queued_body_size(stream), "the upload to be sent")


def test_stalled_uploads_do_not_block_other_calls(rig):
    uploader, other = rig.client(), rig.client()
    for _ in range(280):
        upload(uploader, 1_000_000)
    server = rig.accept()
    for _ in range(280):
        server.expect(ngh2.RequestReceived)
        server.events = [event for event in server.events if isinstance(event, ngh2.RequestReceived)]
        uploader.sync()
    for client in (uploader, other):
        stream = upload(client, 5)
        accepted = server.expect(ngh2.RequestReceived).stream_id
        server.respond(accepted, server.body(accepted))
        assert client.response(stream)[2] == bytes(5)
    assert uploader.engine.remote_window_size > 1 << 30


def test_large_call_that_crosses_a_goaway_is_resent_or_refused(rig):
    client = rig.client()
    stream = upload(client, 100_000)
    leaving = rig.accept()
    pump(client, stream)
    leaving.expect(ngh2.RequestReceived)
    # GOAWAY with last stream 0, written by hand because the engine has seen stream 1.
    leaving.sock.sendall(bytes.fromhex("000008 07 00 00000000 00000000 00000000"))
    rig.listener.settimeout(30)
    try:
        server = rig.accept()
    except TimeoutError:  # the machine stalled for longer than the agent keeps a large body
        assert client.expect(ngh2.StreamReset, stream).error_code == 7
    else:
        server.respond(1, b"%d" % len(server.body(1)))
        assert client.response(stream)[2] == b"100000"


def test_refused_call_that_is_too_large_to_resend_is_refused_to_the_client(rig):
    client = rig.client()
    stream = upload(client, 5_000_000)
    server, received = rig.accept(), 0
    server.expect(ngh2.RequestReceived)
    server.engine.set_local_window_size(1 << 24, stream_id=1)
    while received < 4_500_000:
        client.sync()
        client.flush()
        server.sync()
        received += sum(len(event.data) for event in server.events if isinstance(event, ngh2.DataReceived))
        server.events.clear()
    server.engine.reset_stream(1, 7)
    server.flush()
    assert client.expect(ngh2.StreamReset, stream).error_code == 7


@pytest.mark.slow
def test_keepalive_finds_a_frozen_server(rig):
    client = rig.client()
    stream = upload(client, 5)
    server = rig.accept()
    server.engine.send_response(server.expect(ngh2.RequestReceived).stream_id, encode([(":status", "200")]))
    server.flush()  # and never reads again

    def trailers():
        client.sync()
        return [event for event in client.events if isinstance(event, ngh2.TrailersReceived) and event.stream_id == stream]

    wait_until(trailers, "the call to fail", 90)
    assert (b"grpc-status", b"14") in trailers()[0].headers


def test_rejected_upload_may_finish_without_a_reset():
    """curl 7.88 and httpx drop the response otherwise."""
    with contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(60)
        agent, _ = stack.enter_context(sidecars(f"127.0.0.1:{listener.getsockname()[1]}", protocol="http1"))
        client = stack.enter_context(Peer.connect(agent.egress))

        def reject():
            stream = client.request("app", headers=[("content-length", "500000")], method="POST", end=False)
            client.send(stream, b"a", end=False)
            server = stack.enter_context(listener.accept()[0])
            server.recv(65_536)
            began = time.monotonic()
            server.sendall(b"HTTP/1.1 413 Too Large\r\nContent-Length: 3\r\nConnection: close\r\n\r\nbig")
            assert client.response(stream)[::2] == (413, b"big")
            return stream, began

        stream, began = reject()
        client.sync()
        with contextlib.suppress(ngh2.NGH2Error):
            client.send(stream, bytes(499_999))
        wait_until(lambda: client.sync() or any(isinstance(event, ngh2.StreamClosed) for event in client.events), "the stream's end")
        was_reset = any(isinstance(event, ngh2.StreamReset) for event in client.events)
        assert not was_reset or time.monotonic() - began >= LINGER_S, "only a client that has fallen silent is reset"
        assert client.expect(ngh2.StreamReset, reject()[0]).error_code == 0
