"""A text that anybody can read never becomes a secret."""

import pytest

from agent.app.settings import ConfigError, read_for_server
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish

LISTEN = "listen: {egress: '127.0.0.1:0', admin: '127.0.0.1:0'}\n"
WITH_VARIABLE = {"plugins": [{"name": "auth", "config": {"api_keys": {"keys": {"partner": "${PARTNER_API_KEY}"}}}}]}
CLUSTER = "cluster: {bind: '%s:7946', keys: ['AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=']}"


def test_an_unset_variable_stops_a_start_but_not_a_check():
    agent = AgentProcess(WITH_VARIABLE, environ={"PARTNER_API_KEY": "the-key-of-our-partner"})
    with agent:
        refused = pilotfish("agent", "--config", str(agent.path))
        assert refused.returncode == 2 and "PARTNER_API_KEY is not set" in refused.stderr
        assert pilotfish("check", str(agent.path)).returncode == 0


def test_a_reload_refuses_an_unset_variable():
    with AgentProcess({}) as agent:
        service = {"endpoints": ["127.0.0.1:9"], "request_headers": {"set": {"X-Key": "${UNSET_KEY}"}}}
        agent.write({**agent.config, "services": {"web": service}})
        status, body = agent.call("/reload", method="POST")
        assert status >= 400 and b"UNSET_KEY is not set" in body


@pytest.mark.parametrize(
    "text",
    [
        "plugins: [{name: auth, config: {jwt: {algorithms: [HS256], secret: change-me-change-me-change-me-32}}}]",
        "documents: {data: data}\nrooms: {browser: {listen: '127.0.0.1:0', secrets: ['${SECRET}']}}",
        "access: {tokens: [{name: ada, role: admin, sha256: 2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae}]}",
        CLUSTER % "10.0.0.1",
    ],
)
def test_a_secret_from_the_manual_is_refused(tmp_path, text):
    path = tmp_path / "agent.yaml"
    path.write_text(LISTEN + text)
    with pytest.raises(ConfigError, match="manual or examples publish"):
        read_for_server(path, {"SECRET": "replace-this-with-32-random-bytes"})


def test_check_refuses_the_demo_key_except_on_loopback(tmp_path):
    path = tmp_path / "agent.yaml"
    for host, code in (("10.0.0.1", 2), ("127.0.0.1", 0)):
        path.write_text(LISTEN + CLUSTER % host)
        assert pilotfish("check", str(path)).returncode == code
