"""Without default timeouts, a stalled cache fill must still not block other clients."""

import threading

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.consensus.partitioned_group import broken
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

FRESH = [("Cache-Control", "max-age=600")]
STALL_S = 3
HURRIED = f"""
from agent.proxy.cache import flight
flight.STALL_S = {STALL_S}
"""
"""No setting lowers this limit. tests/proxy/unit/datapath/test_timing.py checks its real value."""


@pytest.mark.slow
def test_stalled_readers_and_hung_revalidations_are_dropped():
    joined = threading.Event()
    body = bytes(16_000_000)
    stale = [("Cache-Control", "max-age=1, stale-while-revalidate=600"), ("Age", "30")]
    scripts = {
        "/large": [[lambda: joined.wait(60), response(body, headers=FRESH)]],
        "/stale": [response("old", headers=stale), None, response("new", headers=FRESH)],
    }
    with Upstream(lambda request: scripts[request.target].pop(0)) as upstream:
        cache = {"enabled": True, "wait_timeout": f"{STALL_S}s"}
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": cache}}
        config = {"services": services, "cache": {"object_bytes_max": "1MiB"}}
        with (
            AgentProcess(config, wrapper=broken(HURRIED)) as agent,
            RawClient(agent.egress) as stalled,
            RawClient(agent.egress, 120) as reader,
        ):
            assert [reader.get("/stale").body for _ in range(2)] == [b"old"] * 2
            for client in (stalled, reader):
                client.send(b"GET /large HTTP/1.1\r\nHost: test\r\n\r\n")
            wait_until(lambda: agent.metric("pilotfish_cache_collapsed_total") == 1, "both to share the fill")
            joined.set()
            assert reader.reply().body == body
            wait_until(lambda: reader.get("/stale").body == b"new", "a second revalidation")
