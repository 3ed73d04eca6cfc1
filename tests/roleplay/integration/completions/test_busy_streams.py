"""A busy agent joins tokens, and still relays, stores and counts each one, over TLS and HTTP/2 and with a plugin."""

import re
import subprocess
from contextlib import nullcontext
from pathlib import Path

import httpx
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.net import host_certificate
from tests.harness.programs import require_program
from tests.harness.wait import wait_until

REPLY = "".join(f",{number}" for number in range(100, 160))
ALWAYS_BUSY = """
import os

from agent.proxy.inference.core import text_events
from agent.hooks import Plugin
from agent.runtime.token_clock import TokenClock

TokenClock.is_busy = lambda self: True
parse = text_events._parse


def logged_parse(events):
    texts = parse(events)
    with open(os.path.dirname(__file__) + "/parsed", "ab") as log:
        log.writelines(text + b" " for text in texts or ())
    return texts


text_events._parse = logged_parse


class Busy(Plugin):
    def on_response(self, request, response):
        pass
"""


@pytest.fixture(scope="module", params=["http1", "http2"])
def agent(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("busy")
    files = host_certificate.write(folder, "model")
    (folder / "busy.py").write_text(ALWAYS_BUSY)
    command = [require_program("node"), Path(__file__).with_name("model_server.mjs"), *files]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as model:
        try:
            service = {
                "hosts": ["llm"],
                "endpoints": [f"127.0.0.1:{int(model.stdout.readline())}"],
                "protocol": request.param,
                "tls": {"authorities": files.certificate},
                "model_api": {"metrics_path": ""},
            }
            config = {
                "api": {"listen": "127.0.0.1:0", "timeout": "60s"},
                "documents": {"data": str(folder / "data")},
                "services": {"llm": service},
                "completions": {"upstream": "http://llm/v1", "model": "small", "personas": {"mira": {}}},
                "plugins": [{"name": "busy", "path": str(folder / "busy.py")}],
            }
            with AgentProcess(config) as process:
                yield process
        finally:
            model.kill()


def output_tokens(agent):
    metrics = httpx.get("http://{}:{}/metrics".format(*agent.admin), timeout=60, trust_env=False).text
    return sum(map(float, re.findall(r'pilotfish_model_tokens_total\{.*"output".*\} (\S+)', metrics)))


@pytest.mark.parametrize(("user", "status"), [("ann", None), ("cut", "interrupted"), ("bo", None)])
def test_joined_tokens_are_relayed_stored_and_counted(agent, user, status):
    log = Path(agent.config["plugins"][0]["path"]).with_name("parsed")
    log.write_text("")
    counted = output_tokens(agent)
    body = {"model": "mira", "user": user, "stream": True, "messages": [{"role": "user", "content": "Count."}]}
    chunks = []
    with httpx.Client(base_url=f"http://{agent.addresses['api'][0]}/v1", timeout=60, trust_env=False) as http:
        ending = pytest.raises(httpx.TransportError) if status else nullcontext()
        with ending, http.stream("POST", "/chat/completions", json=body) as response:
            chunks.extend(response.iter_text())

        def stored():
            page = http.get("/personas/mira/messages", params={"conversation": response.headers["Pilotfish-Chat"]})
            reply = page.json()["messages"][-1]
            return reply["content"], reply.get("status")

        wait_until(lambda: stored() == (REPLY, status), "the stored reply")
    events = "".join(chunks)
    assert "".join(re.findall(r'"content":"(.*?)"', events)) == REPLY
    assert ('"model":"2.0"' in events) == (agent.config["services"]["llm"]["protocol"] == "http2")
    assert len(chunks) < 50
    wait_until(lambda: output_tokens(agent) - counted == 60, "the count of tokens")
    parsed = log.read_text().split()
    assert len(parsed) == len(set(parsed))
