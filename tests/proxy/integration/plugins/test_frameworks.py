"""The manual's `auth` examples, copied unchanged, protect real applications behind a sidecar."""

import re
import socket
import subprocess
import sys
import time
from pathlib import Path

import jwt
import pytest
import yaml

from tests.harness.agent import ROOT, AgentProcess
from tests.harness.programs import require_program
from tests.harness.proxy.client import RawClient

PAGE = (ROOT / "docs" / "guides" / "plugins.md").read_text(encoding="utf-8")
EXAMPLES = dict(re.findall(r"<!-- tested: (bundled|sidecar) -->\n```yaml\n(.*?)```", PAGE, re.DOTALL))
SECRET = "a-secret-of-at-least-32-characters"
RESERVED = {
    "bundled": [("GET", "/admin/users")],
    "sidecar": [("GET", "/admin/users"), ("HEAD", "/export"), ("DELETE", "/teams/7/billing")],
}


@pytest.fixture(scope="module", params=["express.cjs", "with_fastapi.py", "with_django.py"])
def application(request):
    program = require_program("node") if request.param.endswith(".cjs") else sys.executable
    script = Path(__file__).with_name("applications") / request.param
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        process = subprocess.Popen([program, script, str(listener.fileno())], pass_fds=[listener.fileno()])
    try:
        with RawClient(address, timeout_s=60) as client:
            assert client.get("/admin/users").status == 200
        yield f"127.0.0.1:{address[1]}"
    finally:
        process.kill()
        process.wait()


def bearer(user, role):
    claims = {"sub": user, "roles": [role], "aud": "web", "exp": time.time() + 900}
    return "Authorization: Bearer " + jwt.encode(claims, jwt.Key.load(SECRET, "HS256"))


def spellings(path):
    escaped = f"/%{ord(path[1]):x}{path[2:]}"
    endings = [path + ending for ending in ("", "/", "?a=1", ";a", "%0A", "%2F")]
    return [*endings, path.upper(), escaped, f"/{path}", f"/healthz/..{path}", f"http://test{path}", path.replace("7", "a%2Fb")]


@pytest.mark.parametrize("example", RESERVED)
def test_the_example_protects_the_application(application, example):
    config = {
        "plugins": yaml.safe_load(EXAMPLES[example].replace("${JWT_SECRET}", SECRET))["plugins"],
        "listen": {"ingress": "127.0.0.1:0"},
        "application": {"endpoints": [application]},
        "services": {name: {"hosts": [name], "endpoints": [application]} for name in ("web", "web-next", "shadow")},
    }
    player, admin = bearer("bo", "player"), bearer("ann", "admin")
    with AgentProcess(config) as agent:
        assert "ineffective_settings" not in agent.get("/status")
        port = int(agent.addresses["ingress"][0].rpartition(":")[2])
        with RawClient(("127.0.0.1", port)) as client:
            health = client.get("/healthz", "test", "X-User: ann", "X_User: ann")
            assert (health.status, health.body) == (200, b"")
            assert {client.get(path).status for path in ("/profile", "/Healthz", "/healthz/", "/healthz/../profile")} == {401}
            assert client.get("/profile", "test", player, "X-User: ann").body == b"bo"
            assert client.get("/teams/7/billing", "test", player).status == 200
            for method, path in RESERVED[example]:
                assert client.get(path, "test", admin, method=method).status == 200
                for spelling in spellings(path):
                    assert client.get(spelling, "test", player, method=method).status == 403, spelling
