"""A truncated file or a stray variable does not take an agent's services away."""

import json

from tests.harness.agent import AgentProcess


def test_empty_file_keeps_the_running_configuration(tmp_path):
    path = tmp_path / "agent.yaml"
    path.write_text("drain: {delay: 0s}\nservices: {web: {routes: [{respond: {body: ok}}]}}")
    environ = {"PILOTFISH_LISTEN_EGRESS": "127.0.0.1:0", "PILOTFISH_LISTEN_ADMIN": "127.0.0.1:0", "PILOTFISH_VERSION": "1"}
    with AgentProcess({}, path=path, environ=environ) as agent:
        assert "$PILOTFISH_VERSION: unknown variable, ignored" in agent.event("configuration warning")["warnings"]
        for text in ("", "\n# generated\n", "---\n", "null"):
            path.write_text(text)
            assert json.loads(agent.call("/reload", {})[1])["result"] == "invalid"
            assert list(agent.get("/config")["services"]) == ["web"]
        path.write_text("{}")
        agent.post("/reload")
        assert agent.get("/config")["services"] == {}
        agent.kill()
