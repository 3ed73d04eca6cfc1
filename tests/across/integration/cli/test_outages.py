"""Each kind of process stops in turn, and no dashboard, console or command goes on saying that all is well."""

from contextlib import ExitStack, suppress
from types import SimpleNamespace

import psycopg
import pytest

from agent.cli.main import main
from agent.cli.monitoring.budget import Objective
from agent.cli.monitoring.dashboards import FLEET
from agent.cli.monitoring.rules import rules
from pilotfish import Sidecar, SidecarError
from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.kubernetes.injector import InjectorProcess
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.process.browser import Browser, chromium
from tests.harness.programs import require_program
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.telemetry.grafana import tiles
from tests.harness.telemetry.prometheus import prometheus
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("browser"), pytest.mark.skipif(chromium() is None, reason="there is no Chromium")]

LEADER, ERRORS, BUDGET = "Coordinator has a leader", "Highest error ratio", "Error budget left (30 days)"
OUTAGES = {
    # The alert, the tiles that must lose their green, the console's problem, and what the agent's page shows.
    "application": ("PilotfishNoHealthyEndpoint", [ERRORS], "web has no usable endpoint", "0 of 1"),
    "redis": ("PilotfishTierDown", [], "cannot use all of L2", "Redis"),
    "postgres": ("PilotfishDocumentsStorageFailing", [], "cannot store", "documents"),
    "shard": ("PilotfishSqlShardUnavailable", [], "shard first is down", "SQL shards"),
    "agent": ("PilotfishAgentDown", ["Agents down", ERRORS, BUDGET], "has not reported", None),
    "coordinator": ("PilotfishAgentDown", ["Agents down", LEADER], None, "coordinator"),
}


@pytest.fixture(scope="module")
def browser():
    with Browser() as opened:
        yield opened


@pytest.fixture
def fleet(tmp_path):
    require_program("prometheus")
    with ExitStack() as stack:
        start = stack.enter_context
        application, redis, postgres = start(Upstream(response("hi"))), start(RedisServer()), start(PostgresServer())
        shard = start(PostgresServer())
        database = ShardedDatabase(tmp_path, {"first": shard})
        database.init()
        coordinator = start(CoordinatorProcess({}, database=database.section))
        health = {"path": "/", "interval": "200ms", "timeout": "30s"}
        config = {
            "api": {"listen": "127.0.0.1:0"},
            "control": {"coordinators": coordinator.addresses["agents"], "interval": "300ms", "security": {"plaintext": True}},
            "documents": {"postgres": postgres.url()},
            "tiers": {"l2": {"nodes": [redis.address], "timeout": "10s"}},
            "objects": {"namespaces": {"notes": {"ttl": "10m"}}},
            "services": {"web": {"hosts": ["*"], "endpoints": [application.address], "health": health}},
        }
        agent = start(database.router(config))
        wait_until(lambda: agent.get("/clusters")[0]["endpoints"][0]["condition"] == "usable", "the first health check")
        yield SimpleNamespace(
            stops={
                "application": application.close,
                "redis": redis.kill,
                "postgres": postgres.kill,
                "shard": shard.kill,
                "agent": agent.kill,
                "coordinator": coordinator.kill,
            },
            agent=agent,
            sidecar=start(Sidecar(agent.addresses["api"][0], timeout_s=1)),
            console=f"http://{coordinator.addresses['coordinator'][0]}",
            prometheus=start(prometheus(tmp_path, [agent, coordinator], rules(Objective()))),
            agents_page=f"http://{agent.admin[0]}:{agent.admin[1]}/",
        )


def use(fleet):
    with suppress(OSError), RawClient(fleet.agent.egress) as client:
        client.get("/")
    with suppress(SidecarError):
        fleet.sidecar.objects.namespace("notes").put("a", "b")
    with suppress(SidecarError):
        fleet.sidecar.documents.document("notes", "a").put({})
    with suppress(psycopg.Error):
        fleet.agent.query("SELECT 1")


def green_tiles(fleet):
    use(fleet)
    return {title for title, tile in tiles(fleet.prometheus, FLEET).items() if tile.color == "green"}


@pytest.mark.parametrize("kind", OUTAGES)
def test_nothing_says_healthy_without_a_process(fleet, browser, kind, capsys):
    alert, lost_tiles, problem, agents_words = OUTAGES[kind]

    def fleet_status():
        main(["fleet", "status", "--coordinator", fleet.console])
        return capsys.readouterr().out

    def is_alerting():
        use(fleet)
        return fleet.prometheus.ask("query", query=f'ALERTS{{alertname="{alert}"}}')["result"]

    pages = {
        "coordinator": (fleet.console, "healthy", ("#troubles", problem)),
        "agent": (fleet.agents_page, "all reachable", ("#summary .tile.bad", agents_words)),
    }
    wait_until(lambda: green_tiles(fleet) >= {"Agents down", LEADER, ERRORS, BUDGET}, "green tiles", interval_s=0.3)
    wait_until(lambda: not is_alerting() and "the fleet is healthy" in fleet_status(), "a healthy fleet", interval_s=0.3)
    for server in sorted(pages, key=lambda server: server == kind):  # the page of the process that stops stays open
        url, all_clear, _ = pages[server]
        browser.open(url)
        browser.shows("#summary", all_clear)

    fleet.stops[kind]()
    wait_until(is_alerting, alert, interval_s=0.3)
    wait_until(lambda: green_tiles(fleet).isdisjoint(["Active alerts", *lost_tiles]), "the tiles to lose their green", interval_s=0.3)
    wait_until(lambda: "the fleet is healthy" not in fleet_status(), "the command to notice", interval_s=0.3)
    for server in sorted(pages, key=lambda server: server != kind):
        url, _, warning = pages[server]
        if server != kind:
            browser.open(url)
        for width in (390, 1280):
            browser.resize(width, 900)
            browser.shows(*(("header", "request failed", "This data is") if server == kind else warning))


def test_the_dashboard_notices_a_stopped_injector(tmp_path):
    """The coordinator knows no injector, so its console and commands say nothing of one."""
    require_program("prometheus")
    with InjectorProcess(tmp_path, image="pilotfish") as injector:
        targets = [{"targets": [f"127.0.0.1:{injector.port}"]}]
        job = {"job_name": "pilotfish-injector", "scheme": "https", "tls_config": {"insecure_skip_verify": True}, "static_configs": targets}
        with prometheus(tmp_path, [], rules(Objective()), jobs=[job]) as server:
            wait_until(lambda: tiles(server, FLEET)["Agents down"].color == "green", "a green tile", interval_s=0.3)
            injector.kill()
            wait_until(lambda: tiles(server, FLEET)["Agents down"].color == "red", "a red tile", interval_s=0.3)
