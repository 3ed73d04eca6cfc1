"""Leases and sessions belong to their creator, on agents with and without a replica."""

import json
import uuid

import pytest

from tests.harness.access import sdk, send, token
from tests.harness.consensus.group import BOUND_S, Group
from tests.harness.consensus.regions import RegionGroups
from tests.harness.wait import wait_until

ACCESS = {
    "anonymous": "viewer",
    "tokens": [token("game"), token("game", secret="rotated"), token("shop"), token("admin", "admin")],
    "grants": {name: [{"resource": "state", "prefix": f"{name}.", "allow": "write"}] for name in ("game", "shop")},
}


def ok(agent, secret, line, body=None, headers=None):
    status, response = send(agent, secret, line, body, headers)
    assert status < 300, response
    return json.loads(response)


def create(agent, secret, kind):
    return ok(agent, secret, f"POST /v1/{kind}s", {"ttl": "1h"})[kind]


def numbered(session):
    return {"Pilotfish-Session": str(session), "Pilotfish-Request": "1"}


def writable(agent):
    wait_until(lambda: send(agent, "admin", "PUT /v1/kv/ready", 1)[0] == 200, "a leader", BOUND_S)
    return agent


@pytest.fixture(scope="module")
def group():
    own = {"client": {"role": "client", "data": None}}
    with Group("voter", "client", founders=("voter",), own=own, consensus={"voters": 1}, access=ACCESS) as group:
        writable(group.agents["client"])
        yield group


@pytest.fixture(params=[("voter", "client"), ("client", "voter")], ids="-".join)
def agents(group, request):
    """The agent that creates a lease, and another one."""
    return [group.agents[name] for name in request.param]


@pytest.mark.parametrize("kind", ["lease", "session"])
def test_only_the_owner_can_use_a_lease(agents, kind):
    origin, other = agents
    lease = create(origin, "game", kind)
    for line, body in (
        (f"GET /v1/leases/{lease}", None),
        (f"DELETE /v1/leases/{lease}", None),
        (f"POST /v1/leases/{lease}/keepalive", None),
        (f"PUT /v1/kv/shop.a?lease={lease}", 1),
        ("POST /v1/cas", {"key": "shop.a", "value": "", "if": {"absent": True}, "lease": lease}),
        ("POST /v1/txn", {"else": [{"put": {"key": "shop.a", "value": "", "lease": lease}}]}),
        ("POST /v1/locks/shop.a", {"lease": lease}),
        ("POST /v1/elections/shop.a", {"lease": lease}),
        ("POST /v1/barriers/shop.a/enter", {"lease": lease, "parties": 1}),
    ):
        assert [send(agent, "shop", line, body)[0] for agent in agents] == [403, 403], line
    ok(other, "rotated", f"PUT /v1/kv/game.a?lease={lease}", 1)
    assert ok(other, "game", f"GET /v1/leases/{lease}")["keys"] == [{"key": "game.a"}]
    assert ok(other, "game", f"DELETE /v1/{kind}s/{lease}")["deleted"] == 1


def test_another_callers_session_cannot_be_replayed_or_ended(agents):
    origin, other = agents
    session = create(origin, "game", "session")
    first = ok(origin, "game", "PUT /v1/kv/game.b", 1, numbered(session))
    assert send(other, "shop", "PUT /v1/kv/shop.b", 1, numbered(session))[0] == 404
    for line in ("GET /v1/sessions/{}", "DELETE /v1/sessions/{}", "POST /v1/sessions/{}/keepalive?acked=1"):
        assert send(other, "shop", line.format(session))[0] == 404
    assert ok(other, "game", "PUT /v1/kv/game.b", 1, numbered(session)) == first
    assert ok(other, "admin", f"DELETE /v1/sessions/{session}")["deleted"] == 0


def test_an_agents_own_session_is_out_of_reach(agents):
    session = ok(agents[0], "admin", "GET /v1/leases")["leases"][0]["lease"]
    assert send(agents[0], "shop", "PUT /v1/kv/shop.b", 1, numbered(session))[0] == 404
    assert send(agents[0], "shop", f"DELETE /v1/leases/{session}")[0] == 403


@pytest.mark.parametrize(("path", "body"), [("locks/game.c", {}), ("elections/game.c", {}), ("barriers/game.c/enter", {"parties": 1})])
def test_an_implicit_lease_needs_rights_to_what_it_holds(agents, path, body):
    origin, other = agents
    lease = ok(origin, "game", f"POST /v1/{path}", {"ttl": "1h", **body})["lease"]
    assert send(other, "shop", f"DELETE /v1/leases/{lease}")[0] == 403
    assert ok(other, "game", f"DELETE /v1/leases/{lease}")["deleted"] == 0


def test_an_idempotency_key_does_not_transfer_a_lease(agents):
    request = ("POST /v1/leases", {"ttl": "1h"}, {"Idempotency-Key": str(uuid.uuid4())})
    first = ok(agents[0], "game", *request)
    assert send(agents[1], "shop", *request)[0] == 422
    assert ok(agents[1], "game", *request) == first


def test_the_sdk_opens_a_new_session_when_its_identity_changes(agents, tmp_path):
    for name in ("game", "shop"):
        (tmp_path / name).write_text(name)
    with sdk(agents[0], token_file=str(tmp_path / "game")) as client:
        client.kv.put("game.d", "1")
        (tmp_path / "shop").replace(tmp_path / "game")
        with client.lock("shop.d"):
            client.kv.put("shop.d", "2")
        assert client.kv.get("shop.d").value == b"2"


def test_a_full_store_still_allows_deleting(group):
    agent = group.agents["voter"]
    ok(agent, "game", "PUT /v1/kv/game.full", 1)
    ok(agent, "admin", "POST /consensus/limits", {"keys": 1})
    try:
        with sdk(agent, "game") as client:
            assert client.kv.delete_range("game.full") == 1
    finally:
        ok(agent, "admin", "POST /consensus/limits", {"keys": 1_000_000})


@pytest.mark.slow
def test_leases_survive_enabling_access_and_restarting():
    with Group("a", consensus={"voters": 1}) as group:
        agent = writable(group.agents["a"])
        leases = [create(agent, "", "lease")]
        ok(agent, "", f"PUT /v1/kv/game.a?lease={leases[0]}", 1)
        group.more["access"] = ACCESS
        leases.append(create(writable(group.start("a")), "game", "lease"))
        agent = writable(group.start("a"))
        for lease in leases:
            assert [send(agent, name, f"DELETE /v1/leases/{lease}")[0] for name in ("shop", "game")] == [403, 200]


def check_ownership(origin, other, query=""):
    def settled(agent, secret, line, body=None):
        headers = {"Idempotency-Key": str(uuid.uuid4())}
        return wait_until(lambda: (result := send(agent, secret, line + query, body, headers))[0] < 500 and result, line, BOUND_S)

    lease = json.loads(settled(origin, "game", "POST /v1/leases", {"ttl": "1h"})[1])["lease"]
    assert [settled(other, name, f"DELETE /v1/leases/{lease}")[0] for name in ("shop", "game")] == [403, 200]


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "names"), [("fast", "abc"), ("byzantine", "abcd")])
def test_leases_have_owners_in_other_modes(mode, names):
    with Group(*names, consensus={"mode": mode, "voters": len(names)}, access=ACCESS) as group:
        group.wait_for_mode(mode)
        check_ownership(group.agents["a"], group.agents["b"])


@pytest.mark.slow
def test_global_leases_have_owners():
    with RegionGroups({"eu": ("a",), "us": ("b",)}, access=ACCESS) as realm:
        check_ownership(realm.agents["a"], realm.agents["b"], "?scope=global")
