"""A hook's budget on a host that is short of CPU."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream
from tests.proxy.integration.plugins.test_contract import plugin, web

HOOK = """
def on_request(self, request):
    import time
    end = time.monotonic() + 0.06
    while time.monotonic() < end:
        if request.target == "/block":
            time.sleep(0.06)
"""


@pytest.mark.skipif(not Path("/proc/thread-self/schedstat").exists(), reason="needs Linux scheduler statistics")
def test_waiting_for_a_cpu_does_not_disable_a_plugin_but_blocking_does(tmp_path):
    core = {min(os.sched_getaffinity(0))}
    plugins = [plugin(tmp_path, HOOK, budget="40ms", required=False)]
    with (
        Upstream() as upstream,
        AgentProcess({"services": {"web": web(upstream)}, "plugins": plugins}) as agent,
        RawClient(agent.egress) as client,
    ):
        os.sched_setaffinity(agent.pid, core)
        with ExitStack() as stack:
            for _ in range(3):  # the hook then runs for a quarter of its 60 ms
                competitor = stack.enter_context(subprocess.Popen(["sh", "-c", "while :; do :; done"]))
                stack.callback(competitor.kill)
                os.sched_setaffinity(competitor.pid, core)
            for _ in range(12):
                assert client.get("/").status == 200
        assert agent.get("/plugins")[0]["enabled"]

        for _ in range(30):
            assert client.get("/block").status == 200
        assert not agent.get("/plugins")[0]["enabled"]
