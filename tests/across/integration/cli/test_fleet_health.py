"""One run of the fleet demo, watched in Chromium and in a real Prometheus with the shipped rules.

The rules keep their real durations, so the module takes about half an hour. An overloaded machine causes real incidents.
"""

import re
import time
from contextlib import contextmanager
from urllib.parse import urlsplit

import pytest

from agent.cli.monitoring.dashboards import DATA, model
from tests.harness.fleet_demo import PATIENCE_S, component_states, fleet_demo, shows
from tests.harness.process.browser import Browser, chromium
from tests.harness.programs import require_program
from tests.harness.telemetry.prometheus import Prometheus
from tests.harness.wait import wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(1500),
    pytest.mark.xdist_group("browser"),
    pytest.mark.skipif(chromium() is None, reason="Chromium is not installed"),
]

HEALTHY_S = 900
ALERT_S = 480
FAULTS = {
    "slow": ({"monitoring"}, {"PilotfishIncidentOpen"}),
    "leak": ({"failure_detection"}, {"PilotfishFailurePredicted"}),
    "cut": ({"replication", "network"}, {"PilotfishDocumentsStale", "PilotfishRegionLinkDown"}),
}


@pytest.fixture(scope="module")
def screen():
    for program in ("curl", "postgres", "redis-server", "prometheus"):
        require_program(program)
    with fleet_demo() as screen:
        print(screen.text)
        yield screen


@pytest.fixture(scope="module")
def prometheus(screen):
    return Prometheus(urlsplit(screen.address("Prometheus")).netloc)


@pytest.fixture
def console(screen):
    with Browser() as console:
        console.open(screen.address("console"))
        shows(console, "#components", "Consensus")
        yield console
        assert console.problems == []


def marked(console):
    """Return the components that are not healthy, except for missed targets, which depend on the machine's speed."""
    found = set()
    for name, state in component_states(console).items():
        problems = console.evaluate(f"document.querySelector('#components [data-key={name}]').title")
        if state != "healthy" and not all(", target " in line for line in problems.split("\n")):
            found.add(name)
    return found


@contextmanager
def injected(screen, fault):
    undo = screen.fault(fault)
    try:
        yield
    finally:
        undo()


def test_a_model_is_trained_and_judged(console):
    verdict = r"balancing\s+\w+\s+the (model|rule).*: loss [\d.]+ against [\d.]+ .* over \d+ samples"
    shows(console, "#models", verdict, bound_s=300)
    print(console.text("#models"))


def test_all_ten_components_are_in_use_and_healthy(console):
    assert len(component_states(console)) == 10
    wait_until(lambda: not marked(console), "healthy components", PATIENCE_S, 1)
    shows(console, "#targets", r"region eu\s+[\d.]+ %\s+[\d.]+ ms\s+[\d.]+ %(\s+[\d.]+ ms){2}")


@pytest.mark.parametrize("title", ["Turns", "Time to begin a turn, p99"])
def test_turn_panels_have_data(prometheus, title):
    [panel] = [panel for panel in model(DATA)["panels"] if panel["title"] == title]
    query = re.sub(r"\$\w+", ".*", panel["targets"][0]["expr"].replace("$__rate_interval", "1m"))
    wait_until(lambda: prometheus.ask("query", query=f"{query} > 0")["result"], title, PATIENCE_S, 1)


def test_a_healthy_fleet_raises_no_alert(prometheus):
    def ask(query):
        return prometheus.ask("query", query=query)["result"]

    wait_until(lambda: ask(f"up offset {HEALTHY_S}s == 1"), "enough history", HEALTHY_S + PATIENCE_S, 5)
    assert ask('pilotfish_consensus_role{role="client"} == 1')
    assert ask('count_over_time(ALERTS{alertstate="firing"}[1h])') == []
    # An alert with a longer `for` would still be pending.
    assert ask("time() - ALERTS_FOR_STATE > 600") == []


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_marks_its_components_and_raises_its_alerts(screen, console, prometheus, fault):
    components, alerts = FAULTS[fault]
    wait_until(lambda: not marked(console) and not alerts & prometheus.firing(), "health", PATIENCE_S, 1)
    started = time.monotonic()
    with injected(screen, fault):
        wait_until(lambda: marked(console) == components, f"only {components} to be marked", PATIENCE_S, 1)
        print(f"{fault}: marked after {time.monotonic() - started:.0f} s")
        wait_until(lambda: alerts <= prometheus.firing(), f"{alerts}", ALERT_S, 2)
        print(f"{fault}: {prometheus.firing()} after {time.monotonic() - started:.0f} s")
    wait_until(lambda: not marked(console), "the marks to clear", PATIENCE_S, 1)
