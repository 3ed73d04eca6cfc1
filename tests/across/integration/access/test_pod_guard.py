"""Without `access`, an injected pod's application cannot change the fleet through its agent."""

import httpx
import pytest

from agent.access.pod_guard import needs_pod_guard
from agent.app.settings import parse
from agent.core.pod_environment import CAPACITY_VARIABLE
from tests.harness.agent import AgentProcess

INJECTED = {CAPACITY_VARIABLE: '{"cpu": 1}'}
CLUSTER = "cluster: { plaintext: true }\n"
CHANGES = ("add", "remove", "transfer", "mode", "limits", "regions/remove", "regions/retire")


def test_an_application_cannot_change_the_group_or_the_keys(monkeypatch):
    monkeypatch.setenv(CAPACITY_VARIABLE, INJECTED[CAPACITY_VARIABLE])
    config = {"cluster": {"plaintext": True, "bind": "127.0.0.1:0"}, "consensus": {"role": "client", "bind": "127.0.0.1:0"}}
    with AgentProcess(config) as agent, httpx.Client(base_url=f"http://127.0.0.1:{agent.admin[1]}", trust_env=False) as admin:
        for path in (*(f"/consensus/{change}" for change in CHANGES), "/cluster/keys", "/cluster/remove"):
            assert admin.post(path, json={}).status_code == 403, path
        assert admin.get("/consensus/members").status_code == 200
        assert admin.post("/reload").status_code == 200


@pytest.mark.parametrize(
    ("text", "environ"),
    [
        (CLUSTER + "consensus: { role: client }", {}),
        (CLUSTER + "consensus: { group: game, data: /d }", INJECTED),
        (CLUSTER + "access: { anonymous: admin }", INJECTED),
        (CLUSTER + "listen: { admin: 'unix:/admin.sock' }", INJECTED),
    ],
)
def test_operators_and_replicas_keep_their_commands(text, environ):
    assert not needs_pod_guard(parse(text, {}), environ)
