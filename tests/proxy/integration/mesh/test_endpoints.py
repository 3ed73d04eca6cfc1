"""Announced applications become endpoints on every agent, and are withdrawn before requests fail."""

import os
import signal
import sys
import threading

import pytest

from tests.harness.cluster.apps import Fleet, Traffic
from tests.harness.command import pilotfish
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until


def test_every_agent_routes_to_announced_endpoints() -> None:
    with Fleet("a", "b", "c", alone=("c",)) as fleet:
        fleet.wait_for_endpoints("a", "b")
        for name in ("a", "b", "c"):
            seen = {fleet.ask(name, f"/{number}")[1].split()[0] for number in range(20)}
            assert seen == {"a", "b"}, name
        row = next(row for cluster in fleet.agents["c"].get("/clusters") for row in cluster["endpoints"])
        assert (row["region"], row["zone"]) == ("eu", "a")
        assert fleet.agents["c"].metric("pilotfish_mesh_endpoints", service="web") == 2
        assert fleet.agents["a"].metric("pilotfish_mesh_announced", service="web") == 1


class ImpatientFleet(Fleet):
    check_timeout = "1s"


def test_unhealthy_application_is_withdrawn_until_it_recovers() -> None:
    with ImpatientFleet("a", "b") as fleet:
        fleet.wait_for_endpoints("a", "b")
        os.kill(fleet.apps["a"].process.pid, signal.SIGSTOP)
        try:
            fleet.wait_for_endpoints("b")
            assert fleet.agents["a"].get("/cluster/health")["failing_announcements"] == [f"web at {fleet.apps['a'].address}"]
            admin = "{}:{}".format(*fleet.agents["a"].admin)
            assert (
                f"not announced because the health check fails: web at {fleet.apps['a'].address}"
                in pilotfish("cluster", "health", "--admin", admin).stdout
            )
            assert "is not announced because its health check fails" in pilotfish("doctor", "--admin", admin).stdout
        finally:
            os.kill(fleet.apps["a"].process.pid, signal.SIGCONT)
        fleet.wait_for_endpoints("a", "b")


def test_a_pod_that_is_killed_costs_no_request() -> None:
    with Fleet("a", "b", "c", "d") as fleet:
        fleet.wait_for_endpoints("a", "b", "c", "d")
        with Traffic(fleet, "a", "b", "c") as traffic:
            fleet.kill_pod("d")
            fleet.wait_for_endpoints("a", "b", "c")
            traffic.more(20)
        assert not traffic.failures


@pytest.mark.slow
def test_leaving_agent_withdraws_its_endpoint_first() -> None:
    with Fleet("a", "b", "c") as fleet:
        fleet.wait_for_endpoints("a", "b", "c")
        with Traffic(fleet, "a", "b") as traffic:
            fleet.agents["c"].process.terminate()  # type: ignore[union-attr]
            fleet.wait_for_endpoints("a", "b", by=("a", "b"))
            fleet.apps["c"].kill()
            assert fleet.agents["c"].stop() == 0
            traffic.more(20)
        assert not traffic.failures
        assert fleet.agents["a"].metric("pilotfish_retries_total", service="web") == 0
        assert fleet.sees("a")["c"] == "left"


@pytest.mark.slow
def test_five_second_pause_fails_no_request() -> None:
    with Fleet("a", "b", "c") as fleet:
        fleet.wait_for_endpoints("a", "b", "c")
        with Traffic(fleet, "a", "b") as traffic:
            fleet.agents["c"].signal(signal.SIGSTOP)
            try:
                fleet.wait_for(["a", "b"], c="dead")
                fleet.wait_for_endpoints("a", "b", by=("a", "b"))
            finally:
                fleet.agents["c"].signal(signal.SIGCONT)
            fleet.wait_for_endpoints("a", "b", "c")
            traffic.more(20)
        assert not traffic.failures


@pytest.mark.slow
def test_the_same_name_comes_back_after_it_was_killed() -> None:
    with Fleet("a", "b", "c") as fleet:
        fleet.wait_for_endpoints("a", "b", "c")
        fleet.agents["c"].kill()
        fleet.start("c")
        fleet.wait_for_endpoints("a", "b", "c")


def test_reload_keeps_discovered_endpoints_and_updates_announcements() -> None:
    with Fleet("a", "b") as fleet:
        fleet.wait_for_endpoints("a", "b")
        agent = fleet.agents["b"]
        config = dict(agent.config)
        config["services"]["web"]["timeouts"] = {"request": "7s"}
        config["announce"] = []
        agent.write(config)
        assert agent.post("/reload")["result"] == "ok"
        assert fleet.apps["a"].address in fleet.endpoints("b")
        fleet.wait_for_endpoints("a")


@pytest.mark.slow
def test_with_all_peers_gone_their_endpoints_stay_as_long_as_configured() -> None:
    with Fleet("a", "b", "c", cluster={"keep_endpoints": "3s"}) as fleet:
        fleet.wait_for_endpoints("a", "b", "c")
        with Traffic(fleet, "a") as traffic:
            for name in ("b", "c"):
                fleet.agents[name].kill()  # and not their applications: it looks to `a` as if it were cut off
            fleet.wait_for(["a"], b="dead", c="dead")
            wait_until(lambda: fleet.agents["a"].metric("pilotfish_mesh_isolated") == 1, "a to know that it is alone")
            wait_until(lambda: len(fleet.endpoints("a")) == 3, "all endpoints to be back in use")
            traffic.more(20)
            fleet.wait_for_endpoints("a", by=("a",))
        assert not traffic.failures


def test_in_flight_request_survives_endpoint_removal() -> None:
    release = threading.Event()
    whole = response("late", headers=[("Cache-Control", "no-store")])
    with Upstream(lambda request: [whole[:-2], lambda: release.wait(60), whole[-2:]]) as slow, Fleet("a", "b", alone=("a", "b")) as fleet:
        agent = fleet.agents["b"]
        agent.write({**agent.config, "announce": [{"service": "web", "address": slow.address}]})
        assert agent.post("/reload")["result"] == "ok"
        wait_until(lambda: fleet.endpoints("a") == {slow.address: "member b"}, "a to know the endpoint")
        with RawClient(fleet.agents["a"].egress) as client:
            client.send(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")
            client.until(b"la")
            assert agent.stop() == 0
            wait_until(lambda: not fleet.endpoints("a"), "the endpoint to be gone")
            release.set()
            assert client.until(b"te") == b"te"


STEADY_LOAD = """
import runpy, sys
from agent.cluster.gossip.damper import LEAST
LEAST.update(dict.fromkeys(LEAST, 1e9))
del sys.argv[:3]
runpy.run_module("agent", run_name="__main__")
"""
"""Runs an agent whose load never seems to change. On a busy machine, it would otherwise report its loop lag every second."""


@pytest.mark.slow
def test_silent_member_in_use_is_probed_for_load() -> None:
    fleet = Fleet("a", "b", alone=("a",))
    fleet.wrappers["b"] = (sys.executable, "-c", STEADY_LOAD)
    with fleet:
        fleet.wait_for_endpoints("b", by=("a",))

        def probed() -> bool:
            fleet.ask("a")
            return fleet.agents["a"].metric("pilotfish_mesh_load_probes_total", result="answered") >= 1

        wait_until(probed, "a load probe of b", interval_s=0.2)
        assert fleet.agents["b"].metric("pilotfish_mesh_load_probes_total", result="sent") == 0
