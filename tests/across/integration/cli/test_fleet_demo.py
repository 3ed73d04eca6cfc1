"""`pilotfish up --fleet` shows every component in the console, and each printed fault has its effect."""

import itertools
import re

import httpx
import pytest

from agent.app.settings import parse
from agent.tools.demo import layout, members
from agent.tools.demo.faults import SLOW_S
from pilotfish import Sidecar
from pilotfish.address import ADMIN_DEFAULT, API_DEFAULT
from tests.harness.fleet_demo import PATIENCE_S, fleet_demo, shows, wait_for_baseline
from tests.harness.process.browser import Browser, chromium
from tests.harness.programs import require_program
from tests.harness.wait import wait_until

SOME = r"[1-9][\d,.]*"
PANELS = {
    "consensus": (r"main\s+(eu|us|ap)\s+hierarchical\s+3", rf"main-eu\s+eu-1\s+ordered\s+1\s+\d+\s+{SOME}"),
    "caching": (rf"responses\s+{SOME}\s+{SOME} %\s+\S+( %)?\s+[\d.]+ %", rf"objects\s+{SOME}", rf"Prefetches: {SOME} used"),
    "balancing": (rf"(llm\s+127\S+\s+[\d.]+ %\s+{SOME}\s+{SOME}\s*){{2}}",),
    "inference": (r"llm\s+innkeeper-script",),
    "replication": (r"eu-1\s+eu\s+sqlite\s+(in sync|lagging)", r"us-1\s+us\s+sqlite\s+(in sync|lagging)"),
    "scaling": ("tavern", rf"load {SOME}"),
    "network": (r"lore\s+us\s+interactive\s+direct",),
    "rooms": (rf"eu\s+1\s+1\s+{SOME}", rf"us\s+1\s+1\s+{SOME}"),
    "database": (r"shop_a\s+up", rf"MiB\s+{SOME}"),
    "map": ("tavern", "shop", "payments", "carts", "lore", "llm"),
    "advice": ("payments: Cache /rates",),
    "shards": ("carts", "eu-2", "ap-1"),
    "rollouts": ("portraits → portraits-2",),
    "audit": (r"rollout\.begun",),
    "events": ("joined",),
}


@pytest.mark.parametrize(("agents", "regions"), [(1, 1), (2, 2), (4, 1), (9, 3)])
def test_every_size_is_valid_and_serves_the_default_ports_of_the_sdk(agents, regions, tmp_path):
    plan = layout.plan(agents, regions, 1, itertools.count(20_000).__next__, lambda usual: usual)
    members.parts(plan, tmp_path)
    first, *_ = [parse((tmp_path / f"{member.name}.yaml").read_text(), {}) for member in plan.members]
    assert (first.api.listen, first.listen.admin) == (API_DEFAULT, ADMIN_DEFAULT)
    assert first.documents and first.consensus and first.objects


@pytest.mark.slow
@pytest.mark.timeout(1500)
@pytest.mark.xdist_group("browser")
@pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")
def test_components_and_faults_show_in_the_console():
    for program in ("curl", "postgres", "redis-server"):
        require_program(program)
    with fleet_demo() as screen, Browser() as console:
        console.open(screen.address("console"))
        for panel, patterns in PANELS.items():
            shows(console, f"#{panel}", *patterns)
        with Sidecar(screen.address("SDK"), timeout_s=60, scope="global") as sidecar:
            wait_until(lambda: sidecar.counter("guests").get() > 0 and sidecar.rooms.content("ballad")["verses"], "the players")

        wait_for_baseline(console)
        stop_leaking = screen.fault("leak")
        check_slow_service(screen, console)
        shows(console, "#predictions", r"ap-2\s+memory.*128 MiB")
        stop_leaking()

        heal = screen.fault("cut")
        shows(console, "#network", "via ap")
        shows(console, "#replication", "partitioned")
        egress = re.search(r"eu-1 .*? (http://\S+)", screen.text[screen.text.index("requests to") :])[1]
        wait_until(lambda: get(f"{egress}/never-cached", "lore").status_code == 200, "a request through the detour", PATIENCE_S)
        heal()
        shows(console, "#replication", *PANELS["replication"])
        wait_until(lambda: "via ap" not in console.text("#network"), "the direct path", PATIENCE_S, 0.25)
        wait_until(lambda: "of its limit (128 MiB)" not in console.text("#troubles"), "the prediction to end", PATIENCE_S, 0.25)
        assert console.problems == []


def get(url, host=""):
    return httpx.get(url, headers={"Host": host} if host else {}, timeout=60, trust_env=False)


def check_slow_service(screen, console):
    """A stalled machine can hide the onset among anomalies of its own, so the fault is repeated."""
    rates = re.search(r"(http://\S+)/slow", screen.text)[1] + "/rates"

    def is_fast():
        response = get(rates)
        # `elapsed` leaves out the client's construction, which alone can exceed the bound on a busy machine.
        return response.status_code == 200 and response.elapsed.total_seconds() < 0.8 * SLOW_S

    for attempts_left in reversed(range(3)):
        undo = screen.fault("slow")
        assert not is_fast()
        try:
            shows(console, "#incidents", r"payments: latency went from [\d.,]+ ms to", "open", bound_s=60)
            return
        except AssertionError:
            if not attempts_left:
                raise
        finally:
            undo()
            wait_until(is_fast, "payments to recover")
        wait_for_baseline(console)
