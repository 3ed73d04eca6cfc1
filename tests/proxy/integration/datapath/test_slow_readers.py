"""Slow readers share a memory budget, and exceeding it harms no client."""

import asyncio
import http.client
import random
import socket
from contextlib import ExitStack, closing

import ngh2
import pytest
import uvloop

from agent.proxy.buffer_budget import SMALL_READ_BYTES, TINY_READ_BYTES, BufferBudget
from tests.harness.agent import AgentProcess
from tests.harness.proxy.http2 import Peer
from tests.harness.proxy.stalled_clients import PROTOCOLS, StalledClients
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

BODY = random.Random(1).randbytes(8 << 20)
NO_STORE = [("Cache-Control", "no-store")]


@pytest.mark.parametrize("cache", [False, True])
def test_every_client_gets_its_whole_response_over_budget(cache):
    chunked = response(b"%x\r\n%b\r\n0\r\n\r\n" % (len(BODY), BODY), headers=[*NO_STORE, ("Transfer-Encoding", "chunked")], length=False)
    answers = {"/length": response(BODY, headers=NO_STORE), "/chunked": chunked}
    with Upstream(lambda request: answers[request.target]) as upstream, ExitStack() as stack:
        web = {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": cache}}
        agent = stack.enter_context(AgentProcess({"services": {"web": web}, "http": {"responses_bytes_max": "1KiB"}}))

        def get(target):
            client = stack.enter_context(closing(http.client.HTTPConnection(*agent.egress, timeout=60)))
            client.request("GET", target, headers={"Host": "web"})
            return client.getresponse()

        stalled = [get(target) for target in [*answers] * 3]
        assert all(get(target).read() == BODY for target in answers)
        assert all(reply.read() == BODY for reply in stalled)
        assert all(get(target).read() == BODY for target in answers)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_stalled_readers_share_the_budget(protocol):
    def buffered():
        return clients.agent.metric("pilotfish_slow_reader_bytes")

    with StalledClients(protocol, BODY, "1KiB") as clients:
        read_first = clients.stall()
        wait_until(buffered, "the first client to exhaust the budget")
        others = [clients.stall() for _ in range(12)]
        assert others[0]() == BODY
        assert buffered() < 400_000 + 12 * 100_000
        assert read_first() == BODY
        clients.connections.close()
        wait_until(lambda: buffered() == 0, "closed connections to return their share")
        assert clients.stall()() == BODY


@pytest.mark.parametrize("cap", ["1KiB", "32MiB"])
def test_stream_windows_grow_only_within_the_budget(cap):
    with socket.create_server(("127.0.0.1", 0)) as listener, ExitStack() as stack:
        web = {"hosts": ["*"], "endpoints": [f"127.0.0.1:{listener.getsockname()[1]}"]}
        agent = stack.enter_context(AgentProcess({"services": {"web": web}, "http": {"responses_bytes_max": cap}}))
        client = stack.enter_context(Peer.connect(agent.egress))
        client.engine.update_settings({ngh2.Setting.INITIAL_WINDOW_SIZE: 1 << 24})
        client.request("web")
        listener.settimeout(60)
        server = stack.enter_context(Peer(listener.accept()[0], ngh2.Role.SERVER))
        server.expect(ngh2.RequestReceived)

        def window_after_a_burst():
            client.request("web")
            stream = server.expect(ngh2.RequestReceived).stream_id
            server.engine.send_response(stream, [(b":status", b"200")])
            server.send(stream, bytes(40_000), end=False)
            server.sync()
            server.sync()  # a PING acknowledgement may overtake a WINDOW_UPDATE
            return server.engine.stream_remote_window_size(stream)

        if cap == "1KiB":
            assert max(window_after_a_burst() for _ in range(3)) <= 65_535 + 1024
        else:
            wait_until(lambda: window_after_a_burst() > 200_000, "the window to grow")


@pytest.mark.parametrize(
    ("usage", "expected"),
    [(3, [SMALL_READ_BYTES] * 3 + [2 * SMALL_READ_BYTES]), (1 << 30, [TINY_READ_BYTES] * 40)],
    ids=["over", "far over"],
)
def test_reads_are_small_only_while_over_budget(usage, expected):
    async def read_sizes():
        buffers, sizes, closed = BufferBudget(lambda: None), [], asyncio.Event()
        buffers.limit = 2

        class Reader(asyncio.Protocol):
            def data_received(self, data):
                sizes.append(len(data))
                buffers.add(-1)

            def connection_lost(self, error):
                closed.set()

        ours, theirs = socket.socketpair()
        transport, _ = await asyncio.get_running_loop().create_unix_connection(Reader, sock=ours)
        buffers.add(usage)
        buffers.limit_reads(transport)
        with theirs:
            theirs.sendall(bytes(5 * SMALL_READ_BYTES))
        await closed.wait()
        return sizes

    assert uvloop.run(read_sizes()) == expected
