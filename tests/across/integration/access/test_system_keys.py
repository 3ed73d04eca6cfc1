"""Agents without an `access` section."""

import json

import pytest

from agent.fleet.coordinator.config import UNAUTHENTICATED_STORE_TOKEN
from pilotfish import AccessDenied
from tests.harness.access import STATE, sdk, send, token
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.wait import wait_until

KEY = "pilotfish/data/policy"
OWN = ["a", "pilotfish/data", "pilotfish/flags", "pilotfish/my/data/x", "pilotfish0", "z"]


@pytest.fixture(scope="module")
def agent():
    with AgentProcess(STATE) as process:
        yield process


@pytest.fixture
def app(agent):
    with sdk(agent) as client, sdk(agent, UNAUTHENTICATED_STORE_TOKEN) as coordinator:
        coordinator.kv.put(KEY, "kept")
        for key in OWN:
            client.kv.put(key, "value")
        yield client
        assert coordinator.kv.get(KEY).value == b"kept"


def test_system_keys_are_refused(agent, app):
    for line in (f"GET /v1/kv/{KEY}", f"DELETE /v1/kv/{KEY}", "PUT /v1/kv/%70ilotfish%2Fterms/x", "DELETE /v1/kv?prefix=pilotfish/data/"):
        assert send(agent, "", line)[0] == 403
    assert send(agent, "", f"GET /v1/watch?key={KEY}")[0] == 403
    with pytest.raises(AccessDenied, match="reserved"):
        app.kv.txn([], [{"delete": {"key": KEY}}])


def test_a_lease_with_system_keys_cannot_be_revoked(agent, app):
    lease = json.loads(send(agent, "", "POST /v1/leases", {"ttl": "1h"})[1])["lease"]
    assert send(agent, UNAUTHENTICATED_STORE_TOKEN, f"PUT /v1/kv/pilotfish/terms/x?lease={lease}", 1)[0] == 200
    assert send(agent, "", f"DELETE /v1/leases/{lease}")[0] == 403


@pytest.mark.parametrize("limit", range(1, 8))
def test_ranges_skip_system_keys(agent, app, limit):
    page = json.loads(send(agent, "", f"GET /v1/kv?limit={limit}")[1])
    in_txn = app.kv.txn([], [{"range": {"prefix": "", "limit": limit}}])["results"][0]["range"]
    for result in (page, in_txn):
        assert ([item["key"] for item in result["items"]], result["more"]) == (OWN[:limit], limit < len(OWN))


def test_counts_and_events_skip_system_keys(agent, app):
    assert json.loads(send(agent, "", "GET /v1/kv?count")[1])["count"] == len(OWN)
    assert {event["key"] for event in json.loads(send(agent, "", "GET /v1/events?after=0")[1])["events"]} == set(OWN)


def test_deleting_everything_deletes_application_keys(app):
    assert app.kv.delete_range("") == len(OWN)
    assert not app.kv.snapshot("").items


def test_a_limited_deletion_stops_between_reserved_prefixes(agent, app):
    result = json.loads(send(agent, "", "DELETE /v1/kv?prefix=pilotfish/&limit=2")[1])
    assert (result["deleted"], result["more"]) == (2, True)
    assert [item.key for item in app.kv.scan("pilotfish/")] == [b"pilotfish/my/data/x"]


def test_a_retried_range_deletion_keeps_newer_keys(agent, app):
    first = send(agent, "", "DELETE /v1/kv?prefix=", headers={"Idempotency-Key": "once"})
    app.kv.put("z", "newer")
    assert send(agent, "", "DELETE /v1/kv?prefix=", headers={"Idempotency-Key": "once"}) == first
    assert app.kv.get("z").value == b"newer"


@pytest.mark.parametrize("access", [{}, {"access": {"anonymous": "admin"}}])
@pytest.mark.slow
def test_only_the_local_coordinator_reaches_its_keys(access):
    coordinator = {"listen": "127.0.0.1:0", "agents": {"bind": "127.0.0.1:0"}, "store": {"kind": "group"}, "tokens": [token("x", "admin")]}
    with AgentProcess({**STATE, **access, "coordinator": coordinator}) as agent:
        wait_until(lambda: agent.metric("pilotfish_coordinator_is_leader"), "leadership", interval_s=0.2)
        assert send(agent, "", "GET /v1/kv?prefix=pilotfish/data/")[0] == 403
        assert send(agent, UNAUTHENTICATED_STORE_TOKEN, "GET /v1/kv?prefix=pilotfish/data/")[0] in (401, 403)


@pytest.mark.slow
@pytest.mark.parametrize(("prefix", "listed"), [("pilotfish/terms/fleets/eu/", []), ("fleets/eu/", ["fleets/"])])
def test_custom_coordinator_prefixes_are_reserved(prefix, listed):
    store = {"kind": "group", "prefix": prefix}
    coordinator = {"listen": "127.0.0.1:0", "agents": {"bind": "127.0.0.1:0"}, "store": store, "tokens": [token("x", "admin")]}
    api = {**STATE["api"], "reserved_prefixes": listed}
    with AgentProcess({**STATE, "api": api, "coordinator": coordinator}) as agent, sdk(agent) as app:
        wait_until(lambda: agent.metric("pilotfish_coordinator_is_leader"), "leadership", interval_s=0.2)
        statuses = [send(agent, "", f"PUT /v1/kv/{key}", 1)[0] for key in (f"{prefix}data/x", f"{prefix}terms/x", "pilotfish/x")]
        assert (statuses, app.kv.delete_range("")) == ([403, 403, 200], 1)


@pytest.mark.parametrize(
    ("text", "warns"),
    [
        ("listen: {admin: '[::1]:15020'}", False),
        ("objects: {}\napi: {listen: '0.0.0.0:15030'}", True),
        ("listen: {admin: '0.0.0.0:15020'}\naccess: {}", False),
        ("listen: {admin: '0.0.0.0:15020'}\naccess: {anonymous: admin}", True),
    ],
)
def test_check_warns_of_open_listeners(tmp_path, text, warns):
    (tmp_path / "agent.yaml").write_text(text)
    result = pilotfish("check", "--config", str(tmp_path / "agent.yaml"))
    assert (result.returncode, "UNAUTHENTICATED" in result.stderr) == (0, warns)


def test_doctor_and_log_warn_of_open_listeners():
    with AgentProcess({"listen": {"admin": "0.0.0.0:0"}}) as agent:
        assert any("UNAUTHENTICATED" in warning for warning in agent.event("configuration warning")["warnings"])
        assert "UNAUTHENTICATED" in pilotfish("doctor", "--admin", f"127.0.0.1:{agent.admin[1]}").stdout
