"""Evaluates a dashboard's JSON by Grafana's rules, with its default settings, because no Grafana server can be installed."""

import re
from typing import Any, NamedTuple

from agent.cli.monitoring.dashboards import Dashboard, model
from tests.harness.telemetry.prometheus import Prometheus

STEPS_S = {"15s": 15, "1m": 60}


class Tile(NamedTuple):
    value: float | None
    color: str


def expanded(target: dict[str, Any]) -> str:
    """The query that Grafana sends while every filter is at All. It takes the minimum step for the scrape interval."""
    rate_interval_s = 4 * STEPS_S[target.get("interval", "15s")]
    return re.sub(r"\$\w+", ".*", target["expr"].replace("$__rate_interval", f"{rate_interval_s}s"))


def color_of(panel: dict[str, Any], value: float | None) -> str:
    defaults = panel["fieldConfig"]["defaults"]
    if value is None:
        return str(defaults["mappings"][0]["options"]["result"]["color"])
    return str([step["color"] for step in defaults["thresholds"]["steps"] if step["value"] is None or value >= step["value"]][-1])


def tile_panels(dashboard: Dashboard) -> dict[str, dict[str, Any]]:
    return {panel["title"]: panel for panel in model(dashboard)["panels"] if panel["type"] == "stat"}


def tiles(server: Prometheus, dashboard: Dashboard) -> dict[str, Tile]:
    """What each tile shows now, by its title."""
    shown = {}
    for title, panel in tile_panels(dashboard).items():
        [target] = panel["targets"]
        assert target["instant"] and not target["range"], "a range query keeps its last point for hours"
        series = server.ask("query", query=expanded(target))["result"]
        value = float(series[0]["value"][1]) if series else None
        shown[title] = Tile(value, color_of(panel, value))
    return shown
