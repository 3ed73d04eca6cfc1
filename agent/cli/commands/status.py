"""`pilotfish status`: show a running agent's traffic and health."""

import argparse
import json
import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING, NotRequired, TypedDict

from agent.admin.responses import Cache, ServiceTotals
from agent.cli.admin_client import Admin, AdminError, add_admin
from agent.cli.agent_status import AgentStatus
from agent.cli.doctor import dependencies
from agent.cli.messages import fail, plain
from agent.cli.responses import Response
from agent.core.statuses import EndpointStatus, UpstreamStatus
from agent.features.consensus.bodies import ConsensusStatus

if TYPE_CHECKING:
    from rich.console import Group


class Snapshot(TypedDict):
    """Everything that the views show. Each key names an admin route."""

    status: AgentStatus
    clusters: list[UpstreamStatus]
    cache: Cache
    consensus: NotRequired[ConsensusStatus]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_admin(parser)
    parser.add_argument("--once", action="store_true", help="print once instead of a live view")
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    admin = Admin(args.admin)
    try:
        snapshot, sent = fetch_snapshot(admin)
        if args.json:
            print(json.dumps(sent, indent=2))
        elif args.once or not sys.stdout.isatty():
            print("\n".join(lines(snapshot)))
        else:
            from rich.live import Live

            with Live(table(snapshot), refresh_per_second=4) as view:
                while True:
                    time.sleep(0.5)
                    view.update(table(fetch_snapshot(admin).value))
    except AdminError as error:
        return fail("status", error)
    return 0


def fetch_snapshot(admin: Admin) -> Response[Snapshot]:
    """Raises AdminError."""
    sent = {name: admin.call("GET", f"/{name}") for name in ("status", "clusters", "cache")}
    with suppress(AdminError):  # not configured
        sent["consensus"] = admin.call("GET", "/consensus")
    return admin.decode("", sent, Snapshot)


def hit_ratio(outcomes: dict[str, int]) -> float:
    """Return cache hits as a fraction of cache lookups."""
    hits = outcomes.get("hit", 0) + outcomes.get("stale", 0)
    lookups = hits + outcomes.get("miss", 0) + outcomes.get("revalidated", 0)
    return hits / lookups if lookups else 0.0


def lines(snapshot: Snapshot, names: dict[str, str] | None = None) -> list[str]:
    """Render the snapshot as plain lines. `names` maps endpoint addresses to labels."""
    status, cache = snapshot["status"], snapshot["cache"]
    state = "draining" if status["draining"] else "ready"
    found = [
        f"agent {status['id']}: {state}, up {status['uptime_s']:.0f} s, cache {cache['entries']} entries {cache['used_bytes']:,} B, "
        f"configuration {status['reload']['generation']} ({status['reload']['result']})"
    ]
    for name, totals in status["services"].items():
        parts = " ".join(f"{key}={value}" for key, value in totals["outcomes"].items())
        p50, p99 = _quantiles(totals)
        found.append(
            f"  {name}: {totals['requests']} requests ({parts}), hit ratio {hit_ratio(totals['outcomes']):.1%}, "
            f"p50 {p50} ms, p99 {p99} ms, retries {totals['retries']}"
        )
    found.extend(_tiers(status))
    found.extend(_objects(status))
    found.extend(_warnings(snapshot))
    for cluster in snapshot["clusters"]:
        for row in cluster["endpoints"]:
            found.append(
                f"    {(names or {}).get(row['address'], cluster['name'])} {row['address']}: {condition(row)}, {_latency_ms(row)} "
                f"ms, {row['requests']} attempts, {row['failures']} failed, breaker {row['breaker']}"
            )
    return found


def _tiers(status: AgentStatus) -> list[str]:
    found = []
    for tier in status["tiers"]:
        healthy = sum(node["reads"] == node["writes"] == "closed" for node in tier["nodes"])
        failing = "".join(f", {node['address']} {node['reason']}" for node in tier["nodes"] if node["reason"])
        error = f", {tier['problem']}" if tier["problem"] else ""
        found.append(f"  {tier['name']}: Redis ({tier['mode']}), {healthy} of {len(tier['nodes'])} nodes healthy{failing}{error}")
    return found


def _objects(status: AgentStatus) -> list[str]:
    row = status["objects"]
    if row is None:
        return []
    reads = " ".join(f"{layer}={count}" for layer, count in row["reads"].items())
    lost = f", {row['writes_lost']} writes LOST" if row["writes_lost"] else ""
    return [f"  objects: {row['entries']} of {row['used_bytes']:,} B, reads {reads or 'none'}, {row['queued']} writes queued{lost}"]


def _quantiles(totals: ServiceTotals) -> list[str]:
    """The upper bounds of p50 and p99, in ms."""
    bounds = (totals.get("p50_ms_at_most", 0.0), totals.get("p99_ms_at_most", 0.0))
    return ["> 30000" if bound is None else f"<= {bound:g}" for bound in bounds]


def _warnings(snapshot: Snapshot) -> list[str]:
    """List conditions that need attention: draining, a rejected configuration, failed plugins and failing dependencies."""
    status = snapshot["status"]
    found = ["  draining: about to stop accepting connections"] if status["draining"] else []
    found.extend(f"  configuration {status['reload']['result']}: {problem}" for problem in status["reload"]["problems"])
    for name, row in status["plugins"].items():
        if row["faults"]:
            state = "" if row["enabled"] else "DISABLED, "
            found.append(f"  plugin {name}: {state}{row['faults']} faults, the last: {row['last_fault']}")
    found.extend(f"  {plain(problem.what)}" for problem in dependencies.problems(status, snapshot.get("consensus")))
    return found


def _latency_ms(row: EndpointStatus) -> str:
    """A dash until the endpoint has responded."""
    latency_ms = row["latency_ms"]
    return "-" if latency_ms is None else f"{latency_ms:.1f}"


def condition(row: EndpointStatus) -> str:
    """Summarize an endpoint's state."""
    if row["ejected_for_s"] > 0:
        return f"ejected {row['ejected_for_s']:.0f} s"
    return row["condition"]


def _open_breakers(clusters: list[UpstreamStatus]) -> list[str]:
    """Describe the breakers of services and routes that are not closed."""
    lines = []
    for cluster in clusters:
        breakers = [("service breaker", cluster["breaker"])]
        breakers += [(f"breaker of route {one['route']}", one["breaker"]) for one in cluster["route_breakers"]]
        lines += [f"{cluster['name']}: the {title} is {state}" for title, state in breakers if state != "closed"]
    return lines


def table(snapshot: Snapshot, names: dict[str, str] | None = None) -> Group:
    """Render the snapshot as a rich table. `names` maps endpoint addresses to labels."""
    from rich.console import Group
    from rich.table import Table
    from rich.text import Text

    status, cache = snapshot["status"], snapshot["cache"]
    services = Table(title=f"pilotfish agent {status['id']}", title_justify="left")
    for name in ("service", "requests", "hit", "miss", "stale", "bypass", "hit ratio", "p50 ms", "p99 ms", "retries", "failed"):
        services.add_column(name, justify="left" if name == "service" else "right")
    for name, totals in status["services"].items():
        out = totals["outcomes"]
        services.add_row(
            name,
            str(totals["requests"]),
            *(str(out.get(kind, 0)) for kind in ("hit", "miss", "stale", "bypass")),
            f"{hit_ratio(out):.1%}",
            *_quantiles(totals),
            str(totals["retries"]),
            str(totals["failed"]),
        )
    endpoints = Table()
    for name in (*(["instance"] if names else []), "endpoint", "condition", "breaker", "latency ms", "in flight", "attempts", "failed"):
        endpoints.add_column(name, justify="left" if name in ("instance", "endpoint", "condition", "breaker") else "right")
    for cluster in snapshot["clusters"]:
        for row in cluster["endpoints"]:
            colour = "green" if condition(row) == "usable" else "red"
            endpoints.add_row(
                *([names.get(row["address"], "")] if names else []),
                row["address"],
                Text(condition(row), style=colour),
                row["breaker"],
                _latency_ms(row),
                str(row["in_flight"]),
                str(row["requests"]),
                str(row["failures"]),
            )
    footer = f"cache: {cache['entries']} entries, {cache['used_bytes']:,} of {cache['size_bytes']:,} bytes ({cache['policy']})"
    tiers = (Text(line.strip()) for line in (*_open_breakers(snapshot["clusters"]), *_tiers(status)))
    return Group(services, endpoints, Text(footer), *tiers, *(Text(line.strip(), style="red") for line in _warnings(snapshot)))
