"""Tokens, certificates, roles and grants on a running agent."""

import asyncio
import os
from contextlib import suppress

import aiohttp
import pytest

from agent.cli import http_client
from pilotfish import AccessDenied, Credentials, Sidecar, Update
from tests.harness.access import STATE, sdk, send, token
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.net import host_certificate
from tests.harness.net.certificate_authority import Authority
from tests.harness.wait import wait_until

GRANTS = [
    *({"resource": resource, "prefix": "game/", "allow": "write"} for resource in ("state", "objects", "documents", "rooms")),
    *({"resource": resource, "prefix": "shared/public/"} for resource in ("state", "objects", "documents", "rooms")),
    {"resource": "documents", "prefix": "personas/ann/"},
    {"resource": "admin", "prefix": "/cache", "allow": "write"},
]


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("access")


@pytest.fixture(scope="module")
def agent(folder):
    access = {
        "tokens": [
            *(token(role, role) for role in ("viewer", "operator", "admin")),
            *(token("game"), token("store"), token("expired", "admin", expires="2020-01-01")),
        ],
        "grants": {"game": GRANTS, "store": [{"resource": resource, "allow": "write"} for resource in ("system", "admin")]},
    }
    with AgentProcess({**STATE, "objects": {}, "documents": {"data": str(folder / "data")}, "access": access}) as process:
        with sdk(process, "admin") as client:
            client.kv.put("shared/public/a", "1")
        yield process


@pytest.mark.parametrize(
    ("secret", "line", "status"),
    [
        ("", "GET /healthz", 200),
        ("", "GET /status", 401),
        ("", "POST /cluster/keys", 401),
        ("", "GET /v1/kv/a", 401),
        ("wrong", "GET /v1/kv/a", 401),
        ("expired", "GET /status", 401),
        ("viewer", "GET /metrics", 200),
        ("viewer", "POST /reload", 403),
        ("viewer", "GET /v1/kv/a", 403),
        ("operator", "POST /reload", 200),
        ("operator", "POST /cluster/keys", 403),
        ("operator", "GET /backup", 403),
        ("store", "GET /backup", 403),
        ("operator", "GET /unlisted", 403),
        ("admin", "GET /unlisted", 404),
        ("admin", "GET /v1/kv?prefix=pilotfish/data/", 403),
        ("store", "GET /v1/kv?prefix=pilotfish/data/", 200),
        ("game", "GET /cache", 200),
        ("game", "GET /config", 403),
        ("game", "GET /v1/kv/shared/public/a", 200),
        ("game", "DELETE /v1/kv/shared/public/a", 403),
        ("game", "GET /v1/kv?start=game/a&end=game/z", 200),
        ("game", "GET /v1/kv?start=game/a", 403),
        ("game", "GET /v1/kv?start=game/a&end=z", 403),
        ("game", "DELETE /v1/kv?prefix=", 403),
        ("game", "GET /v1/watch", 403),
        ("game", "GET /v1/events?after=0&prefix=game", 403),
        ("game", "POST /v1/locks/other", 403),
        ("game", "GET /v1/objects/gamer/a", 403),
        ("game", "GET /v1/objects/shared/public/a?lease", 403),
        ("game", "DELETE /v1/objects/shared?all=true", 403),
        ("game", "GET /v1/documents/shared", 403),
        ("game", "GET /v1/documents/shared?id=public/a", 200),
        ("game", "GET /v1/personas/ann/emotions", 200),
        ("game", "GET /v1/personas/anna/emotions", 403),
        ("game", "POST /v1/personas/ann/emotions", 403),
        ("game", "DELETE /v1/subjects/ann", 403),
        ("game", "DELETE /v1/replicas/a", 403),
        ("game", "POST /v1/replicas", 403),
        ("game", "POST /v1/repairs", 403),
    ],
)
def test_rights_by_route(agent, secret, line, status):
    assert send(agent, secret, line)[0] == status


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("txn", {"if": [{"key": "shared/public/a", "version": 1}], "then": [{"put": {"key": "game/a", "value": ""}}]}, 200),
        ("txn", {"if": [{"key": "other", "version": 1}]}, 403),
        ("txn", {"else": [{"delete": {"key": "shared/public/a"}}]}, 403),
        ("txn", {"then": [{"get": {"key_base64": "eA=="}}]}, 403),
        ("txn", {"then": [{"range": {"start": "game/"}}]}, 403),
        ("txn", [], 400),
        ("cas", {"key": "other", "value": "", "if": {"absent": True}}, 403),
        ("objects/shared", {"get": ["public/a"]}, 200),
        ("objects/shared", {"get": ["public/a", "private"]}, 403),
        ("objects/shared", {"delete": ["public/a"]}, 403),
        ("room-tokens", {"room": "shared/public/a", "access": "write"}, 403),
    ],
)
def test_rights_by_body(agent, path, body, status):
    assert send(agent, "game", f"POST /v1/{path}", body)[0] == status


def test_sdk_works_within_its_grants(agent):
    with sdk(agent, "game") as client:
        with client.lock("game/turn"):
            client.kv.put("game/x/1", "1")
        assert client.kv.delete_range("game/x/") == 1
        document = client.documents.document("game", "tavern")
        document.update(Update().set("open", True))
        assert document.get().value == {"open": True}
        with client.rooms.join("game/tavern"), pytest.raises(AccessDenied), client.rooms.join("other"):
            pass


def test_each_websocket_watch_is_checked(agent):
    async def watch(prefix):
        url = f"http://{agent.addresses['api'][0]}/v1/watch"
        async with aiohttp.ClientSession(headers={"Authorization": "Bearer game"}) as session, session.ws_connect(url) as socket:
            await socket.send_json({"watch": {"id": 1, "prefix": prefix}})
            return await socket.receive_json(timeout=60)

    assert "open" in asyncio.run(watch("game/"))
    assert asyncio.run(watch(""))["closed"]["error"] == "forbidden"


def test_rotation_needs_no_restart_and_ends_old_streams(agent, folder):
    def rotate(secret):
        agent.config["access"]["tokens"][6:] = [token("game", secret=secret)]
        agent.write()
        assert send(agent, "admin", "POST /reload")[0] == 200
        (folder / "token").write_text(secret + "\n")

    rotate("old")
    watch = http_client.request(
        agent.addresses["api"][0], "GET", "/v1/watch?key=game/a", None, {"Authorization": "Bearer old"}, timeout_s=60
    )
    with sdk(agent, token_file=str(folder / "token")) as client, watch as stream:
        assert stream.status == 200
        client.kv.put("game/b", "1")
        rotate("new")
        with suppress(ConnectionResetError):
            assert not any(b"still here" in line for line in stream)
        assert client.kv.get("game/b").value == b"1"
    assert send(agent, "old", "GET /v1/kv/game/b")[0] == 401


def test_changes_and_denials_are_audited():
    with AgentProcess({"access": {"tokens": [token("ops", "operator", "s3cret")]}}) as agent:
        for line, decision, status in (("POST /reload", "allowed", 200), ("POST /cluster/keys", "denied", 403)):
            send(agent, "s3cret", line)
            record = {"caller": "ops", "action": line, "decision": decision, "status": status}
            wait_until(lambda record=record: record.items() <= (agent.event("audit") or {}).items(), "the audit record")
        assert "s3cret" not in "".join(agent.stderr)
        assert send(agent, "", "POST /withdraw")[0] == 200


def test_audit_records_name_the_target_and_the_outcome(tmp_path):
    settings = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path)}}
    with AgentProcess({**settings, "access": {"tokens": [token("ops", "admin", "s3cret")]}}) as agent:
        for line, action, status in (("/v1/subjects/a%0An", "/v1/subjects/{name}", 400), ("/v1/subjects/ann", "/v1/subjects/{name}", 200)):
            send(agent, "s3cret", f"DELETE {line}")
            record = {"action": f"DELETE {action}", "target": {"name": "ann" if status == 200 else "a\nn"}, "status": status}
            wait_until(lambda record=record: record.items() <= (agent.event("audit") or {}).items(), "the audit record")


def test_names_may_contain_slashes(agent):
    for path in ("locks/game/x", "counters/game/x"):
        assert send(agent, "admin", f"GET /v1/{path}")[0] == 200
    assert send(agent, "game", "GET /v1/locks/other/x")[0] == 403


def test_cli_sends_the_token(agent):
    command = ("cluster", "members", "--admin", agent.addresses["admin"])
    assert "PILOTFISH_ACCESS_TOKEN" in pilotfish(*command).stderr
    assert "test-1" in pilotfish(*command, environ={**os.environ, "PILOTFISH_ACCESS_TOKEN": "viewer"}).stdout


def test_client_certificates_carry_roles_and_grants(tmp_path):
    identity = "spiffe://test/ns/game/sa/server"
    server, files = host_certificate.write(tmp_path, "server"), Authority().write(tmp_path, identity)
    tls = {**server._asdict(), "authorities": str(tmp_path / "authorities.pem"), "trust_domain": "test", "roles": {"/ns/game": "viewer"}}
    access = {"tls": {**tls, "admin": "127.0.0.1:0", "api": "127.0.0.1:0"}, "grants": {identity: GRANTS}}
    with AgentProcess({**STATE, "access": access}) as agent:
        urls = [f"https://{agent.addresses[name][0]}" for name in ("api_tls", "admin_tls")]
        with Sidecar(*urls, timeout_s=60, credentials=Credentials(ca=server.certificate, cert=files.certificate, key=files.key)) as client:
            client.kv.put("game/a", "1")
            assert client.agent_status()["id"] == "test-1"
            with pytest.raises(AccessDenied, match=identity):
                client.kv.get("other")
        with Sidecar(*urls, timeout_s=60, credentials=Credentials(ca=server.certificate)) as client, pytest.raises(AccessDenied):
            client.kv.get("game/a")


def test_a_remote_coordinator_uses_its_token_file(tmp_path):
    (tmp_path / "token").write_text("store")
    grants = [{"resource": resource, "prefix": "pilotfish/", "allow": "write"} for resource in ("system", "state")]
    with AgentProcess({**STATE, "access": {"tokens": [token("store")], "grants": {"store": grants}}}) as agent:
        store = {"kind": "group", "endpoints": agent.addresses["api"], "token_file": str(tmp_path / "token")}
        with AgentProcess({"coordinator": {"listen": "127.0.0.1:0", "agents": {"bind": "127.0.0.1:0"}, "store": store}}) as coordinator:
            wait_until(lambda: coordinator.metric("pilotfish_coordinator_is_leader"), "leadership", interval_s=0.2)
        assert agent.event("audit") is None
