"""The TypeScript SDK's live connection on Node, while its agent comes and goes."""

import os
import subprocess
from subprocess import PIPE, STDOUT

import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.programs import require_program
from tests.harness.wait import wait_until

WATCHER = """
    import { Sidecar } from "pilotfish-sdk";
    import { subscribe } from "node:diagnostics_channel";
    const sidecar = new Sidecar({ timeout_s: 60 });
    let refused = 0;
    subscribe("net.client.socket", ({ socket }) => socket.once("error", () => ++refused === 8 && console.log("retried")));
    for await (const { id } of sidecar.documents.watch("notes")) console.log(id);
"""


@pytest.mark.slow
def test_retries_leave_no_listeners_on_the_closed_socket(application, tmp_path):
    settings = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path)}}
    command = [require_program("node"), "--input-type=module", "--eval", WATCHER]
    with AgentProcess(settings) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        environment = os.environ | {"PILOTFISH_API": agent.addresses["api"][0]}
        with subprocess.Popen(command, cwd=application, env=environment, stdout=PIPE, stderr=STDOUT, text=True) as watcher:
            try:
                wait_until(lambda: agent.metric("pilotfish_api_requests_total", operation="GET /v1/live"), "a live connection")
                sidecar.documents.document("notes", "first").put({"n": 1})
                assert watcher.stdout.readline() == "first\n"
                agent.stop()
                assert watcher.stdout.readline() == "retried\n"  # Node would have warned of a leak by now
            finally:
                watcher.kill()
