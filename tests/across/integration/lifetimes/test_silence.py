"""A model call or a lifecycle hook that stays silent fails alone."""

import json

import httpx
import pytest

from agent.fleet.injector import application, constants
from agent.fleet.kubernetes.declared_probes import ProbeConfig
from tests.harness.agent import AgentProcess
from tests.harness.completions import event
from tests.harness.net.addresses import loopback_address
from tests.harness.process.short_timers import WRAPPER
from tests.harness.proxy.tcp_server import connect
from tests.harness.proxy.upstream import Close, Upstream, response
from tests.harness.traffic import Traffic
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


STREAM_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n"
FIRST_WORD = event(choices=[{"index": 0, "delta": {"content": "Once"}}])
END = event(choices=[{"index": 0, "delta": {}, "finish_reason": "stop"}]) + b"data: [DONE]\n\n"


@pytest.mark.parametrize("before_silence", [None, STREAM_HEAD + FIRST_WORD], ids=["at once", "after a word"])
def test_a_silent_model_call_expires(tmp_path, before_silence):
    def respond(request):
        is_silent = json.loads(request.body)["messages"][-1]["content"].endswith("Hush")
        return before_silence if is_silent else [STREAM_HEAD + FIRST_WORD + END, Close]

    with Upstream(respond) as model:
        config = {
            "api": {"listen": "127.0.0.1:0", "timeout": "60s"},
            "documents": {"data": str(tmp_path)},
            "services": {"llm": {"hosts": ["llm"], "endpoints": [model.address], "model_api": {"metrics_path": ""}}},
            "completions": {"upstream": "http://llm/v1", "model": "small", "personas": {"mira": {"prompt": "You are Mira."}}},
        }
        with AgentProcess(config, wrapper=WRAPPER) as agent, httpx.Client(timeout=60, trust_env=False) as http:

            def say(user, text):
                turn = {"model": "mira", "user": user, "stream": True, "messages": [{"role": "user", "content": text}]}
                return http.post(f"http://{agent.addresses['api'][0]}/v1/chat/completions", json=turn)

            def chat(number, user="bob"):
                assert say(user, f"Tell story {number}").content == FIRST_WORD + END

            with Traffic(chat, pause_s=0.2):
                if before_silence:
                    with pytest.raises(httpx.RemoteProtocolError):  # a truncated reply must not look complete
                        say("ann", "Hush")
                else:
                    failed = say("ann", "Hush")
                    assert (failed.status_code, failed.json()["error"]["code"]) == (502, "model_failed")
                chat(0, "ann")
            wait_until(lambda: not model.open_count, "the agent to close the silent connection")


def test_a_silent_lifecycle_hook_expires(monkeypatch):
    monkeypatch.setattr(application, "HOOK_TIMEOUT_S", 3)
    host = loopback_address()
    with Upstream(lambda request: None if request.target == "/stop" else response("ok"), host=host) as app:
        container = {
            "readinessProbe": {"httpGet": {"port": app.port, "path": "/ready"}, "timeoutSeconds": 60},
            "lifecycle": {"preStop": {"httpGet": {"port": app.port, "path": "/stop"}}},
        }
        application.rewrite_all_probes(container)
        probes = ProbeConfig((host,), constants.PROBE_PORT, app.port, application.declared_probes([container]))
        with_probes = ("sh", "-c", 'exec "$@" --probes "$0"', probes.argument())
        with AgentProcess({}, wrapper=with_probes), httpx.Client(timeout=60, trust_env=False) as kubelet:

            def run(action):
                headers = {header["name"]: header["value"] for header in action["httpGet"].get("httpHeaders", ())}
                return kubelet.get("http://{host}:{port}{path}".format(host=host, **action["httpGet"]), headers=headers)

            def probe(number):
                assert run(container["readinessProbe"]).text == "ok"

            wait_until(lambda: connect(f"{host}:{constants.PROBE_PORT}"), "the probe listener").close()
            with Traffic(probe) as traffic:
                failed = run(container["lifecycle"]["preStop"])
                assert (failed.status_code, failed.text) == (503, "probe failed: TimeoutError\n")
                traffic.until(lambda: not app.open_count, "the agent to close the silent connection")
