"""Behind the README's configuration, real applications give each user their own pages, and share the public ones."""

import socket
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.harness.agent import ROOT, AgentProcess
from tests.harness.programs import require_program
from tests.harness.proxy.client import RawClient


@pytest.fixture(params=["django_sessions.py", "express_keys.cjs"])
def client(request):
    program = require_program("node") if request.param.endswith(".cjs") else sys.executable
    script = Path(__file__).with_name("applications") / request.param
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        process = subprocess.Popen([program, script, str(listener.fileno())], pass_fds=[listener.fileno()])
    try:
        with RawClient(address, timeout_s=60) as direct:
            assert direct.get("/logo").status == 200
        services = yaml.safe_load((ROOT / "config" / "minimal.yaml").read_text())["services"]
        services["web"]["endpoints"] = [f"127.0.0.1:{address[1]}"]
        with AgentProcess({"services": services}) as agent, RawClient(agent.egress) as proxied:
            yield proxied
    finally:
        process.kill()
        process.wait()


def sign_in(client, user):
    reply = client.get(f"/sign-in/{user}")
    cookie = reply.header("set-cookie")
    return f"Cookie: {cookie.partition(';')[0]}" if cookie else f"X-Api-Key: {reply.body.decode()}"


def fetch(client, target, *lines):
    reply = client.get(target, "test", *lines)
    return reply.body.decode(), "; hit" in reply.header("cache-status")


def test_users_get_their_own_pages_and_share_public_ones(client):
    ann, bob = sign_in(client, "ann"), sign_in(client, "bob")
    for is_hit in (False, True):
        assert fetch(client, "/chats", ann) == ("the chats of ann", is_hit)
        assert fetch(client, "/chats", bob) == ("the chats of bob", is_hit)
        assert client.get("/chats").status == 401
        assert fetch(client, "/home", ann) == ("welcome back", is_hit)
        assert fetch(client, "/home") == ("welcome", is_hit)
    assert [fetch(client, "/logo", *lines) for lines in ([ann], [bob], [])] == [("logo", False), ("logo", True), ("logo", True)]
