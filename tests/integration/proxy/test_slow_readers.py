"""Slow readers share a memory budget, and exceeding it harms no client."""

import asyncio
import http.client
import random
import socket
from contextlib import ExitStack, closing

import pytest
import uvloop

from agent.proxy.response_buffers import SMALL_READ_BYTES, ResponseBuffers
from tests.harness.agent import AgentProcess
from tests.harness.proxy.upstream import Upstream, response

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


def test_reads_are_small_only_while_over_budget():
    async def read_sizes():
        buffers, sizes, closed = ResponseBuffers(), [], asyncio.Event()

        class Reader(asyncio.Protocol):
            def data_received(self, data):
                sizes.append(len(data))
                buffers.add(-1, 2)

            def connection_lost(self, error):
                closed.set()

        ours, theirs = socket.socketpair()
        transport, _ = await asyncio.get_running_loop().create_unix_connection(Reader, sock=ours)
        buffers.add(3, 2)
        buffers.limit_reads(transport)
        with theirs:
            theirs.sendall(bytes(5 * SMALL_READ_BYTES))
        await closed.wait()
        return sizes

    assert uvloop.run(read_sizes()) == [SMALL_READ_BYTES] * 3 + [2 * SMALL_READ_BYTES]
