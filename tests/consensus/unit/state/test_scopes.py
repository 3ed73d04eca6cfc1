"""Regional and global state scopes."""

import asyncio
import json

import pytest

from agent.runtime.api.errors import ApiError
from agent.runtime.api.router import Router
from tests.harness.state.threaded_api import StateRig


def test_scopes_are_isolated(rig: StateRig) -> None:
    assert rig.ask("PUT", "/v1/kv/k?scope=global", b"wide").status == 200
    assert rig.ask("GET", "/v1/kv/k").status == 404
    assert rig.ask("PUT", "/v1/kv/k?scope=local", b"own").status == 200
    assert rig.ask("GET", "/v1/kv/k").body == b"own"
    assert rig.ask("GET", "/v1/kv/k?scope=global").body == b"wide"
    assert rig.ask("GET", "/v1/kv/k?scope=global&max_staleness=9s").body == b"wide"
    assert rig.json("POST", "/v1/counters/n?scope=global", {"add": 4})["value"] == 4
    assert rig.json("GET", "/v1/counters/n")["value"] == 0
    assert rig.json("GET", "/v1/status?scope=global")["revision"] == 1


def test_watch_uses_its_scope(rig: StateRig) -> None:
    rig.ask("PUT", "/v1/kv/a?scope=global", b"1")
    rig.ask("PUT", "/v1/kv/b", b"1")
    assert [event["key"] for event in rig.json("GET", "/v1/events?after=0&scope=global")["events"]] == ["a"]
    assert [event["key"] for event in rig.json("GET", "/v1/events?after=0")["events"]] == ["b"]


@pytest.mark.parametrize("scope", ["Global", "", "galaxy"])
def test_another_scope_is_refused(rig: StateRig, scope: str) -> None:
    reply = rig.ask("PUT", f"/v1/kv/k?scope={scope}", b"v")
    assert reply.status == 400 and json.loads(reply.body)["applied"] == "no"
    assert "scope: found" in json.loads(reply.body)["detail"]


def test_global_scope_is_rejected_without_a_global_group(rig: StateRig) -> None:
    host, _, port = rig.remote_server.address.rpartition(":")

    async def ask() -> bytes:
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(b"PUT /v1/kv/k?scope=global HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\nConnection: close\r\n\r\nv")
        answer = await reader.read()
        writer.close()
        return answer

    answer = asyncio.run(ask())
    assert answer.startswith(b"HTTP/1.1 400 ") and b"consensus.hierarchy" in answer
    assert rig.ask("GET", "/v1/kv/k").status == 404


def test_unscoped_routes_ignore_the_scope() -> None:
    router = Router()
    router.add("GET", "one", "", lambda owner, call: None, None)
    route, _ = router.find("GET", b"/v1/one")
    assert route.of_scope("global") is route
    router.add("GET", "two", "", lambda owner, call: None, "own", scope="local")
    route, _ = router.find("GET", b"/v1/two")
    with pytest.raises(ApiError, match="global"):
        route.of_scope("global")
    router.add("GET", "two", "", lambda owner, call: None, "wide", scope="global")
    route, _ = router.find("GET", b"/v1/two")
    assert [route.owner, route.of_scope("global").owner, route.of_scope("local").owner] == ["own", "wide", "own"]
