"""Every panel of the dashboard for chats and data shows something, in a real Prometheus that scrapes two regions and a SQL router."""

import math
import re

import pytest

from agent.cli.monitoring.dashboards import DATA
from tests.harness.documents.regions import DocumentRegions
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program
from tests.harness.telemetry.prometheus import prometheus
from tests.harness.wait import wait_until

PANELS = {panel.title: panel for row in DATA.rows.values() for panel in row}


def plotted(server, title):
    ((query, _),) = PANELS[title].queries
    query = re.sub(r"\$\w+", ".*", query.replace("$__rate_interval", "5m"))
    values = [float(series["value"][1]) for series in server.ask("query", query=query)["result"]]
    return list(filter(math.isfinite, values))


@pytest.mark.slow
def test_every_panel_has_data(tmp_path):
    require_program("prometheus")
    with (
        PostgresServer() as postgres,
        receiving() as receiver,
        DocumentRegions(
            tmp_path, "eu", "us", postgres={"eu": postgres.url()}, documents={"webhooks": {"app": receiver.settings}}
        ) as regions,
        ShardedDatabase(tmp_path, {"a": postgres}).init().router() as router,
        prometheus(tmp_path, [*regions.agents.values(), router], {"groups": []}) as server,
    ):
        mira = regions.client("eu").persona("mira")

        def shows_traffic():
            with mira.turn("ann", "Hello") as turn:
                turn.reply.write("Welcome")
            router.query("SELECT 1")
            return all(sum(plotted(server, title)) > 0 for title in ("Turns", "Statements", "Delay of remote writes, p99"))

        wait_until(shows_traffic, "the traffic to show")
        for title in PANELS:
            wait_until(lambda title=title: plotted(server, title), title)
        wait_until(lambda: [size > 50_000 for size in plotted(server, "Store size")] == [True, True], "the size of both kinds of store")
