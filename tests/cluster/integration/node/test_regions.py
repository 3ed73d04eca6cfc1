"""Two regions, each a cluster of its own; gateways carry endpoints and invalidations across."""

import signal
import subprocess
import time
from typing import Any

import pytest

from agent.app.reference import CATALOGUE, sample_names
from tests.harness.agent import AgentProcess
from tests.harness.budget import sampled
from tests.harness.cluster.apps import Fleet, Traffic
from tests.harness.cluster.mesh import KEY, OTHER_KEY, PORT
from tests.harness.cluster.serf import loopback_address
from tests.harness.command import pilotfish
from tests.harness.wait import wait_until

CACHED: dict[str, Any] = {"cache": {"enabled": True}}
WAN_PORT = PORT + 1


class Regions:
    """A context manager with fleets in `eu` and `us`. `gateways` names the gateway agents."""

    def __init__(self, eu: tuple[str, ...], us: tuple[str, ...], gateways: tuple[str, ...], **more: Any) -> None:
        self.wan = {name: f"{loopback_address()}:{WAN_PORT}" for name in gateways}
        self.seeds = [self.wan[gateways[0]], self.wan[gateways[-1]]]
        self.eu = RegionFleet(self, "eu", eu, more)
        self.us = RegionFleet(self, "us", us, more)

    def __enter__(self) -> Regions:
        self.eu.__enter__()
        try:
            self.us.__enter__()
        except BaseException:
            self.eu.__exit__(AssertionError, None, None)
            raise
        return self

    def __exit__(self, *ended: Any) -> None:
        try:
            self.us.__exit__(*ended)
        finally:
            self.eu.__exit__(*ended)

    def wan_states(self, fleet: Fleet, name: str) -> dict[str, str]:
        return {row["name"]: row["state"] for row in fleet.agents[name].get("/cluster")["wan"]["members"]}


class RegionFleet(Fleet):
    def __init__(self, regions: Regions, region: str, names: tuple[str, ...], more: dict[str, Any]) -> None:
        self.regions = regions
        self.region = region
        super().__init__(*names, each=self._gateway, **more)

    def _gateway(self, name: str) -> dict[str, Any]:
        bind = self.regions.wan.get(name)
        return {} if bind is None else {"wan": {"bind": bind, "seeds": self.regions.seeds, "preset": "local"}}

    def configuration(self, name: str) -> dict[str, Any]:
        return {**super().configuration(name), "agent": {"id": name, "region": self.region, "zone": "a"}}

    def origins(self, name: str) -> set[str]:
        return set(self.endpoints(name).values())

    def answered_by(self, name: str) -> set[str]:
        return {self.ask(name, f"/{number}/{time.monotonic_ns()}")[1].split()[0] for number in range(12)}


def wait_for_origins(fleet: RegionFleet, names: tuple[str, ...], *origins: str) -> None:
    wait_until(lambda: all(fleet.origins(name) == set(origins) for name in names), f"{origins} at {names}")


def test_a_region_uses_its_own_endpoints_and_others_when_it_has_none() -> None:
    with Regions(("a1", "a2"), ("b1", "b2"), ("a1", "b1")) as regions:
        eu, us = regions.eu, regions.us
        wait_for_origins(eu, ("a1", "a2"), "member a1", "member a2", "region us")
        wait_for_origins(us, ("b1", "b2"), "member b1", "member b2", "region eu")
        wait_until(lambda: len(eu.endpoints("a2")) == 4, "both endpoints of us")
        rows = [row for cluster in eu.agents["a2"].get("/clusters") for row in cluster["endpoints"]]
        assert {row["region"] for row in rows if row["origin"] == "region us"} == {"us"}
        assert eu.answered_by("a2") <= {"a1", "a2"} and us.answered_by("b2") <= {"b1", "b2"}
        # Non-gateway agents know and contact only their own region.
        assert set(eu.sees("a2")) == {"a1", "a2"} and eu.agents["a2"].get("/cluster")["wan"] is None
        assert regions.wan_states(eu, "a1") == {"a1.eu": "alive", "b1.us": "alive"}
        assert eu.agents["a1"].metric("pilotfish_cluster_wan_members", state="alive") == 2
        metrics = eu.agents["a1"].call("/metrics")[1].decode()
        for each in CATALOGUE:
            if each.startswith("pilotfish_cluster_wan_"):
                assert all(f"\n{sample}" in metrics for sample in sample_names(each)), each
        for name in ("a1", "a2"):
            eu.apps[name].kill()
        wait_for_origins(eu, ("a1", "a2"), "region us")
        for name in ("a1", "a2"):
            assert eu.answered_by(name) <= {"b1", "b2"}
        wait_for_origins(us, ("b1", "b2"), "member b1", "member b2")


@pytest.mark.slow
def test_region_is_unreachable_only_without_both_gateways() -> None:
    with Regions(("a1",), ("b1", "b2", "b3"), ("a1", "b1", "b2"), service=CACHED) as regions:
        eu, us = regions.eu, regions.us
        eu.apps["a1"].kill()
        wait_for_origins(eu, ("a1",), "region us")
        wait_until(lambda: len(eu.endpoints("a1")) == 3, "all of the region")
        wait_until(lambda: len(regions.wan_states(eu, "a1")) == 3, "both gateways")
        with Traffic(eu, "a1") as traffic:
            us.agents["b1"].kill()  # not its application, whose endpoint goes with its agent
            wait_until(lambda: regions.wan_states(eu, "a1")["b1.us"] == "dead", "a1 to see that b1 is dead")
            wait_until(lambda: set(eu.endpoints("a1")) == {us.apps[name].address for name in ("b2", "b3")}, "those of b1 to go")
            traffic.more(20)
        assert not traffic.failures
        us.agents["b2"].kill()
        wait_until(lambda: not eu.endpoints("a1"), "the region to be taken out")
        us.start("b1")
        wait_until(lambda: set(eu.endpoints("a1")) == {us.apps[name].address for name in ("b1", "b3")}, "it to be back")


def holds(fleet: Fleet, name: str, target: str) -> bool:
    return any(row["target"] == target for row in fleet.agents[name].get("/cache?list=1&prefix=" + target)["listing"])


def fill(fleet: Fleet, name: str, target: str) -> None:
    """Retries if an in-flight invalidation prevented caching."""

    def held() -> bool:
        fleet.ask(name, target)
        return holds(fleet, name, target)

    wait_until(held, f"{name} to hold {target}")


@pytest.mark.parametrize("gateways", sampled([("a1", "b1"), ("a1", "a2", "b1", "b2")]))
def test_a_purge_in_one_region_empties_all_regions(gateways: tuple[str, ...]) -> None:
    with Regions(("a1", "a2"), ("b1", "b2"), gateways, service=CACHED) as regions:
        eu, us = regions.eu, regions.us
        everyone = [(eu, "a1"), (eu, "a2"), (us, "b1"), (us, "b2")]
        wait_for_origins(eu, ("a1", "a2"), "member a1", "member a2", "region us")
        wait_for_origins(us, ("b1", "b2"), "member b1", "member b2", "region eu")
        for number, (origin, by) in enumerate([*everyone, *everyone]):
            target = f"/{number}"
            for fleet, name in everyone:
                fill(fleet, name, target)
            wish: dict[str, Any] = {"url": f"http://web{target}"}
            origin.agents[by].post("/cache/purge", wish if number % 2 else {**wish, "wait": "5s"})
            wait_until(lambda target=target: not any(holds(*each, target) for each in everyone), f"{target} to be gone everywhere")
        # Each agent issues two, under its own name in every region; gateways only relay them.
        for fleet, name in everyone:
            counts = fleet.agents[name].get("/cluster")["invalidations"]
            assert counts["issued"] <= 2 + 4 and counts["applied"] >= 6, (name, counts)  # fences count too


def joined(regions: Regions) -> None:
    """Wait until every agent knows the other region."""

    def known() -> bool:
        fleets = ((regions.eu, "us"), (regions.us, "eu"))
        return all(fleet.agents[name].get("/cluster/wan")["regions"].get(other) for fleet, other in fleets for name in fleet.running)

    wait_until(known, "both regions to know each other")


def waited(fleet: Fleet, name: str, **wish: Any) -> dict[str, Any]:
    return fleet.agents[name].post("/cache/purge", {"tag": "all-of-it", "wait": "10s", **wish})  # type: ignore[no-any-return]


@pytest.mark.slow
def test_purge_waits_for_all_regions_and_names_unreachable_members() -> None:
    with Regions(("a1", "a2"), ("b1", "b2", "b3"), ("a1", "b1", "b2"), service=CACHED) as regions:
        eu, us = regions.eu, regions.us
        us.wait_for(["b1", "b2", "b3"], b1="alive", b2="alive", b3="alive")
        eu.wait_for(["a1", "a2"], a1="alive", a2="alive")
        joined(regions)
        for fleet, name in ((eu, "a1"), (eu, "a2"), (us, "b3")):  # gateways and others
            answer = waited(fleet, name)
            assert (answer["acked"], answer["expected_acks"], answer["missing"], answer["unreachable"]) == (5, 5, [], []), answer
            assert answer["regions"] == {name: dict.fromkeys(("acked", "expected_acks"), n) for name, n in (("eu", 2), ("us", 3))}
        # A causal context from one region is valid in the other.
        for fleet, name in ((us, "b3"), (eu, "a2")):
            again = waited(fleet, name, after=answer["context"])
            assert (again["acked"], again["expected_acks"]) == (5, 5), str(again)
        us.agents["b3"].signal(signal.SIGSTOP)
        try:
            answer = waited(eu, "a2", wait="1s")
            assert "us/b3" in answer["missing"] or answer["expected_acks"] <= 4, answer
            assert answer["acked"] <= 4, answer
        finally:
            us.agents["b3"].signal(signal.SIGCONT)
        for name in ("b1", "b2"):
            us.agents[name].kill()
        wait_until(lambda: eu.agents["a2"].get("/cluster/wan")["regions"] == {"us": None}, "us to be out of reach")
        answers: list[dict[str, Any]] = []

        def here_alone() -> bool:  # retried in case a1 is slow on a busy machine
            answers.append(waited(eu, "a2"))
            return (answers[-1]["acked"], answers[-1]["expected_acks"], answers[-1]["unreachable"]) == (2, 2, ["us"])

        wait_until(here_alone, f"us to be named; answers were {answers}")


@pytest.mark.slow
def test_region_catches_up_on_purges_after_a_gateway_outage() -> None:
    with Regions(("a1", "a2"), ("b1", "b2"), ("a1", "b1"), service=CACHED) as regions:
        eu, us = regions.eu, regions.us
        joined(regions)
        waited(eu, "a2")
        waited(us, "b2")
        us.agents["b1"].kill()
        wait_until(lambda: regions.wan_states(eu, "a1")["b1.us"] == "dead", "b1 to be seen dead")
        us.wait_for(["b2"], b1="dead")
        fill(us, "b2", "/held-there")
        fill(eu, "a2", "/held-here")
        eu.agents["a2"].post("/cache/purge", {"url": "http://web/held-there"})
        us.agents["b2"].post("/cache/purge", {"url": "http://web/held-here"})
        fill(us, "b2", "/kept")
        marks = us.agents["b2"].metric("pilotfish_mesh_stale_marks_total")
        assert holds(us, "b2", "/held-there") and holds(eu, "a2", "/held-here")
        us.start("b1")
        wait_until(lambda: not holds(us, "b2", "/held-there"), "the other region's purge to be made up for")
        wait_until(lambda: not holds(eu, "a2", "/held-here"), "this region's")
        # Only the purged entries are affected.
        assert "; hit" in us.ask("b2", "/kept")[2]
        assert us.agents["b2"].metric("pilotfish_mesh_stale_marks_total") == marks


@pytest.mark.slow
def test_key_commands_reach_every_region_or_fail() -> None:
    with Regions(("a1", "a2"), ("b1", "b2"), ("a1", "b1"), service=CACHED) as regions:
        eu, us = regions.eu, regions.us
        joined(regions)
        agents = {**eu.agents, **us.agents}
        for op, key, held in (("install", OTHER_KEY, 2), ("use", OTHER_KEY, 2), ("remove", KEY, 1)):
            told = agents["a2"].post("/cluster/keys", {"op": op, "key": key, "force": op == "remove"})
            assert (told["acknowledged"], told["expected_acks"], told["errors"]) == (4, 4, {}), told
            assert told["regions"] == {name: {"acknowledged": 2, "expected_acks": 2} for name in ("eu", "us")}
            assert all(len(agent.get("/cluster/keys")["keys"]) == held for agent in agents.values()), op
        assert waited(us, "b2")["acked"] == 4  # all members communicate with the new key
        us.agents["b1"].kill()
        wait_until(lambda: agents["a2"].get("/cluster/wan")["regions"] == {"us": None}, "us to be out of reach")
        told = agents["a2"].post("/cluster/keys", {"op": "install", "key": KEY})
        assert (told["acknowledged"], told["expected_acks"]) == (2, 2) and "gateway" in told["errors"]["region us"]
        status, answer = agents["a2"].call("/cluster/keys", {"op": "use", "key": KEY}, "POST")
        assert status == 400 and b"would cut off region us" in answer


@pytest.mark.slow
def test_the_command_shows_the_gateways_of_all_regions_at_any_agent() -> None:
    with Regions(("a1", "a2"), ("b1",), ("a1", "b1")) as regions:
        joined(regions)
        for name in ("a1", "a2"):
            said = command(regions.eu.agents[name], "members", "--wan")
            assert all(word in said.stdout for word in ("a1.eu", "b1.us", "this region: eu", "us: ")), said
            assert said.returncode == 0
        alone = regions.eu.agents["a2"]
        regions.eu.agents["a1"].kill()
        wait_until(lambda: command(alone, "members", "--wan").returncode == 1, "no gateway to be left")
        wait_until(lambda: "unreachable" in command(alone, "members", "--wan").stdout, "the other region to be out of reach")


def command(agent: AgentProcess, *words: str) -> subprocess.CompletedProcess[str]:
    host, port = agent.admin
    return pilotfish("cluster", *words, "--admin", f"{host}:{port}")


@pytest.mark.slow
def test_duplicate_region_name_is_reported() -> None:
    regions = Regions(("a1",), ("b1",), ("a1", "b1"))
    regions.us.region = "eu"
    with regions:
        wait_until(lambda: len(regions.wan_states(regions.eu, "a1")) == 2, "the gateways to find each other")
        for fleet, name, other in ((regions.eu, "a1", "b1"), (regions.us, "b1", "a1")):
            words = f"the gateway {other}.eu also claims region eu"
            wait_until(lambda: words in fleet.agents[name].get("/cluster/health")["problem"], words)  # noqa: B023
