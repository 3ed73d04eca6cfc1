"""Real agents with an application each, a coordinator, and a shard set between them."""

import time

import pytest
from jsonschema import Draft202012Validator

from agent.core.placement.slots import slot_of
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.coordinator.shards import SET, ShardFleet, Traffic, overlaps
from tests.harness.proxy.client import RawClient
from tests.harness.wait import wait_until


def command(head: AgentProcess, *words: str) -> str:
    """What `pilotfish shards` prints."""
    address = head.addresses["coordinator"][0]
    run = pilotfish("shards", *words, "--coordinator", address)
    assert run.returncode == 0, run.stderr
    return run.stdout


def test_any_agent_routes_a_key_to_its_owner() -> None:
    with CoordinatorProcess({}) as head, ShardFleet([head], "exclusive", interval="1s") as fleet:
        fleet.start("web-1", "web-2", "front-1")
        found = fleet.settled("web-1", "web-2")
        owners = {(one["start"], one["end"]): one["owners"] for one in found["slices"]}
        answered = set()
        for number in range(12):
            told = [fleet.get(agent, f"/carts/{number}") for agent in ("front-1", "web-1", "web-2")]
            slot = int(told[0]["shard"].split(";")[1].removeprefix("slot="))
            assert [next(names for (start, end), names in owners.items() if start <= slot < end)] * 3 == [[one["name"]] for one in told]
            answered.add(told[0]["name"])
        assert answered == {"web-1", "web-2"}
        document = ask(head, "GET", "/v1/openapi.json")[1]
        for path in ("", "/{set}", "/{set}/plan"):
            schema = document["paths"][f"/v1/shards{path}"]["get"]["responses"]["200"]["content"]["application/json"]["schema"]
            status, value = ask(head, "GET", f"/v1/shards{path.format(set=SET)}?key=7")
            assert status == 200
            Draft202012Validator({**schema, "components": document["components"]}).validate(value)
        assert "hold: 5.0" in command(head, "policy", SET, "hold=5s", "churn_max=20%")
        assert "mode: exclusive" in command(head, "policy", SET)
        misspelt = pilotfish("shards", "policy", f"{SET}x", "hold=5s", "--coordinator", head.addresses["coordinator"][0])
        assert misspelt.returncode == 0 and f"no agent owns shards of '{SET}x'; nearest: {SET}" in misspelt.stderr
        assert ask(head, "PUT", f"/v1/shards/{SET}/policy", {"mode": "none"})[0] == 400
        assert "quarantine_crashes: 5\nquarantine_window: 60.0" in command(
            head, "policy", SET, "quarantine_crashes=5", "quarantine_window=1m"
        )
        assert "quarantine_crashes: 3\nquarantine_window: 60.0" in command(head, "policy", SET, "quarantine_crashes=3")
        status, refusal = ask(head, "PUT", f"/v1/shards/{SET}/policy", {"quarantine_window": "soon"})
        assert status == 400 and "quarantine_window" in str(refusal)
        status, refusal = ask(head, "PUT", f"/v1/shards/{SET}/policy", {"deadly_hosts": 8})
        assert status == 400 and "unknown field `deadly_hosts`" in refusal["detail"]
        status, refusal = ask(head, "PUT", "/v1/shard-owners/web-1", {"buried": True})
        assert status == 400 and "unknown field `buried`" in refusal["detail"]
        assert ask(head, "GET", f"/v1/shards/{SET}")[1]["policy"]["quarantine_crashes"] == 3
        # An agent with an outdated map is given the owner.
        mine = next(f"/carts/{number}" for number in range(99) if fleet.get("front-1", f"/carts/{number}")["name"] == "web-1")
        host, port = fleet.agents["web-2"].addresses["ingress"][0].split(":")
        with RawClient((host, int(port))) as client:
            slot = slot_of(mine.removeprefix("/carts/").encode())
            reply = client.send(f"GET {mine} HTTP/1.1\r\nHost: carts\r\nX-Pilotfish-Shard: {SET};slot={slot}\r\n\r\n".encode()).reply()
        assert reply.status == 421
        refused = fleet.agents["web-2"].metric("pilotfish_shards_refused_total", set=SET)
        assert refused >= 1
        shares = [fleet.agents[name].metric("pilotfish_shards_owned_share", set=SET) for name in ("web-1", "web-2", "front-1")]
        assert sum(shares) == 1 and shares[2] == 0
        assert f"owner={fleet.agents['web-1'].addresses['ingress'][0]}" in (reply.header("X-Pilotfish-Shard") or "")


@pytest.mark.slow
def test_client_keyed_requests_keep_one_owner_across_hops() -> None:
    with CoordinatorProcess({}) as head, ShardFleet([head], "exclusive", interval="1s") as fleet:
        fleet.key = ["header:X-Cart", "client"]
        fronts = [f"front-{number}" for number in range(4)]
        fleet.start("web-1", "web-2", *fronts)
        fleet.settled("web-1", "web-2")
        told = [{(one["name"], one["shard"].split(";")[1]) for one in (fleet.get(front, "/any") for _ in range(5))} for front in fronts]
        assert [len(one) for one in told] == [1] * 4 and len({slot for one in told for _, slot in one}) == 4
        by_name = [fleet.get(front, "/any", X_Cart="7")["name"] for front in fronts]
        assert len(set(by_name)) == 1


@pytest.mark.slow
def test_readiness_waits_for_the_shard_map_or_a_timeout() -> None:
    with ShardFleet([]) as fleet:  # no coordinator publishes a map
        control = {"coordinators": ["127.0.0.1:1"]}
        fleet.start("front-1", **control)
        agent = fleet.agents["front-1"]
        status, told = agent.call("/readyz")
        assert status == 503 and b"waiting for the map of carts" in told
        wait_until(lambda: agent.call("/readyz")[0] == 200, "it to be ready all the same")


def test_a_slice_moves_by_hand_and_an_owner_dies_under_traffic() -> None:
    names = ("web-1", "web-2", "web-3")
    with CoordinatorProcess({}) as head, ShardFleet([head], "exclusive", interval="600s", hold="30s") as fleet:
        fleet.start(*names, "front-1", "front-2")
        fleet.settled(*names)
        places = [fleet.agents[name].egress for name in ("front-1", "front-2")]
        with Traffic(places) as traffic:
            wait_until(lambda: len(traffic.answered) > 100, "traffic")
            told = command(head, "move", SET, "--slots", "0-8191", "--to", "web-1")
            assert "moved by hand" in told and "0.00 before" not in told and "0.00 after" not in told
            wait_until(lambda: all(one["owners"] == ["web-1"] for one in fleet.says("GET")["slices"] if one["end"] <= 8192), "the move")
            assert "slot" in command(head, "show", SET, "--of", "7")
            assert "web-1" in command(head, "show", SET)
            assert "drained" in command(head, "drain", "web-2")
            fleet.settled("web-1", "web-3")
            status, told = ask(head, "POST", f"/v1/shards/{SET}/move", {"key": "7", "to": "web-2"})
            assert status == 400 and told["detail"].endswith("web-1, web-3")
            assert ask(head, "PUT", "/v1/shard-owners/web-22", {"drained": True})[0] == 404  # a typo
            assert ask(head, "PUT", "/v1/shard-owners/web-22", {"drained": False})[0] == 404
            seen = len(traffic.answered)
            wait_until(lambda: len(traffic.answered) > seen + 100, "traffic after it")
        assert traffic.failed == []
        assert overlaps(fleet.owners.values()) == []
        with Traffic(places, post_share=0.0) as traffic:
            wait_until(lambda: len(traffic.answered) > 100, "traffic")
            died_at = time.monotonic()
            fleet.agents["web-1"].kill()
            fleet.owners["web-1"].kill()
            fleet.settled("web-3")
            seen = len(traffic.answered)
            wait_until(lambda: len(traffic.answered) > seen + 100, "traffic after it")
        # The kill can fall between a response's head and its body, and a response that has begun cannot be retried.
        assert [failure for failure in traffic.failed if not failure[2].startswith("IncompleteRead")] == []
        assert any(at > died_at for at, _, _ in traffic.answered)
        assert overlaps(fleet.owners.values()) == []
        assert "is gone" in command(head, "show", SET) or "owners that are gone" in command(head, "show", SET)


@pytest.mark.slow
def test_undelivered_requests_wait_when_most_owners_stop() -> None:
    names = tuple(f"web-{number}" for number in range(1, 9))
    with CoordinatorProcess({}) as head, ShardFleet([head], "affinity", interval="600s") as fleet:
        fleet.start(*names, "front-1")
        fleet.settled(*names)
        for name in names[1:]:
            fleet.agents[name].kill()
        with RawClient(fleet.agents["front-1"].egress) as client:
            post = "POST /carts/{} HTTP/1.1\r\nHost: carts\r\nContent-Length: 3\r\n\r\none"
            replies = [client.send(post.format(key).encode()).reply() for key in range(40)]
        assert [reply.body for reply in replies if reply.status != 200] == []


@pytest.mark.slow
@pytest.mark.parametrize("silent_owners", ["replace", "keep"])
def test_exclusive_shards_follow_policy_without_a_coordinator(silent_owners: str) -> None:
    with CoordinatorProcess({}) as head, ShardFleet([head], "exclusive", hold="500ms", silent_owners=silent_owners) as fleet:
        fleet.start("web-1", "web-2", "front-1")
        fleet.settled("web-1", "web-2")
        before = [fleet.get("front-1", f"/carts/{number}")["name"] for number in range(10)]
        head.kill()

        def statuses() -> set[int]:
            with RawClient(fleet.agents["front-1"].egress) as client:
                return {client.get(f"/carts/{number}", "carts").status for number in range(4)}

        if silent_owners == "replace":
            wait_until(lambda: statuses() == {503}, "leases to end")
            assert fleet.agents["front-1"].metric("pilotfish_local_responses_total", flag="SM") >= 4
        else:
            wait_until(lambda: all(fleet.agents[name].event("coordinator_lost") for name in before), "agents to be alone")
            lost_at = time.monotonic()
            wait_until(lambda: statuses() == {200} and time.monotonic() - lost_at > 5, "a lease's time, and answers after it")
            assert [fleet.get("front-1", f"/carts/{number}")["name"] for number in range(10)] == before
