"""Terminal output for cluster commands. Control characters in text from members are neutralized."""

import json
from collections.abc import Callable, Mapping
from datetime import datetime
from typing import Final

from rich.console import Console, Group, RenderableType
from rich.table import Table
from rich.text import Text

from agent.cli.messages import plain
from agent.cluster.status import HealthStatus, KeysChanged, Member, Wan
from agent.core.statuses import EventGap
from agent.features.cluster.bodies import ClusterHealth, Keys, MemberEvent

COLOURS: Final = {"alive": "green", "suspect": "yellow", "dead": "red", "left": "bright_black"}
LEVELS: Final = {"ok": "green", "degraded": "yellow", "unhealthy": "red", "leaving": "bright_black"}


def show(what: RenderableType) -> None:
    """Print a renderable. Piped output is wide, so that other tools get unwrapped lines."""
    console = Console(highlight=False, markup=False)
    if not console.is_terminal:
        console = Console(highlight=False, markup=False, width=250)
    console.print(what)


def print_result(as_json: bool, value: object, render: Callable[[], RenderableType]) -> None:
    """Print `value` as JSON, or else the human-readable result of `render()`."""
    if as_json:
        print(json.dumps(value, indent=2))
    else:
        show(render())


def columns(*names: str, right: tuple[str, ...] = ()) -> Table:
    table = Table(box=None, pad_edge=False, header_style="bold")
    for name in names:
        table.add_column(name, justify="right" if name in right else "left", overflow="fold")
    return table


def ago(seconds: float) -> str:
    """Format a duration in its largest unit."""
    for unit, size in (("d", 86_400), ("h", 3_600), ("m", 60)):
        if seconds >= size:
            return f"{seconds / size:.0f}{unit}"
    return f"{seconds:.0f}s"


def clock(at: float) -> str:
    """Format Unix time as a local date and time."""
    return datetime.fromtimestamp(at).isoformat(" ", "seconds")


def _level(health: HealthStatus | None) -> Text:
    if health is None:
        return Text("-", style="bright_black")
    reason = f" ({plain(health['reason'])})" if health["reason"] else ""
    return Text(health["level"] + reason, style=LEVELS.get(health["level"], ""))


def members(rows: list[Member]) -> RenderableType:
    """Render one row per member, sorted by region and zone."""
    table = columns(
        "member", "state", "for", "region", "zone", "address", "health", "rtt ms", "cpu", "in flight", right=("for", "rtt ms", "cpu")
    )
    for row in sorted(rows, key=lambda row: (row["region"], row["zone"], row["name"])):
        load = row["load"]
        table.add_row(
            Text(plain(row["name"])),
            Text(row["state"], style=COLOURS.get(row["state"], "")),
            ago(row["since_s"]),
            Text(plain(row["region"])),
            Text(plain(row["zone"])),
            Text(plain(row["address"])),
            _level(row["health"]),
            "-" if row["rtt_ms"] is None else f"{row['rtt_ms']:.2f}",
            "-" if load is None else f"{load['cpu']:.0%}",
            "-" if load is None else str(load["in_flight"]),
        )
    return Group(table, _totals({state: sum(row["state"] == state for row in rows) for state in COLOURS}))


def wan(found: Wan) -> RenderableType:
    """Render one row per gateway, and a summary of the regions."""
    lines: list[RenderableType] = []
    if found["members"] is None:
        lines.append(Text("no gateway in this region is reachable; set cluster.wan to make an agent a gateway", style="yellow"))
    else:
        table = columns("gateway", "region", "state", "for", "address", "rtt ms", right=("for", "rtt ms"))
        for row in found["members"]:
            table.add_row(
                Text(plain(row["name"])),
                Text(plain(row["region"])),
                Text(row["state"], style=COLOURS.get(row["state"], "")),
                ago(row["since_s"]),
                Text(plain(row["address"])),
                "-" if row["rtt_ms"] is None else f"{row['rtt_ms']:.2f}",
            )
        lines.append(table)
    summary = Text(f"this region: {plain(found['region']) or '-'}")
    for name, rtt_ms in sorted(found["regions"].items()):
        summary.append(f"  {plain(name)}: ")
        summary.append("unreachable" if rtt_ms is None else f"{rtt_ms:.2f} ms", style="red" if rtt_ms is None else "green")
    return Group(*lines, summary)


def _totals(found: Mapping[str, object]) -> Text:
    shown = Text()
    for state, count in found.items():
        if count:
            shown.append(f"{count} {state}  ", style=COLOURS[state])
    return shown


def health(found: ClusterHealth) -> RenderableType:
    """Render this agent's health, the member counts and the unhealthy members."""
    own = Text(f"{plain(found['name'])}: ")
    own.append_text(_level(found["health"]))
    score, problem = found["health_score"], found["problem"]
    if not problem:
        own.append("; local health is good" if score == 0 else f"; local health is degraded (score {score}: probe timeouts are extended)")
    own.append("; encrypted" if found["encrypted"] else "; NOT encrypted", style="" if found["encrypted"] else "yellow")
    parts: list[RenderableType] = [own, _totals(found["counts"])]
    if problem:
        parts.append(Text(plain(problem), style="red"))
    if found["failing_announcements"]:
        parts.append(
            Text(f"not announced because the health check fails: {plain(', '.join(found['failing_announcements']))}", style="yellow")
        )
    if found["unhealthy_members"]:
        table = columns("unhealthy", "state", "says")
        for row in found["unhealthy_members"]:
            level = _level(row) if row["level"] else Text("-")
            table.add_row(Text(plain(row["name"])), Text(row["state"], style=COLOURS[row["state"]]), level)
        parts.append(table)
    return Group(*parts)


def keys(found: Keys) -> RenderableType:
    """This agent's own keys."""
    if not found["encrypted"]:
        return Text("no keys: traffic between members is not encrypted", style="yellow")
    table = columns("fingerprint", "bits", "primary", right=("bits",))
    for row in found["keys"]:
        table.add_row(plain(row["fingerprint"]), str(row["bits"]), "yes" if row["primary"] else "")
    return table


def keys_changed(found: KeysChanged) -> RenderableType:
    """Render a key rotation step: acknowledgements, errors, and how many members hold each key."""
    everywhere = found["acknowledged"] == found["expected_acks"] and not found["errors"]
    where = "by members of the cluster" if found["scope"] == "cluster" else "by this agent only: repeat the command on every other agent"
    parts: list[RenderableType] = [
        Text(
            f"{found['op']}: acknowledged {found['acknowledged']} of {found['expected_acks']} {where}", style="" if everywhere else "yellow"
        )
    ]
    parts.extend(Text(f"  {plain(name)}: {plain(error)}", style="red") for name, error in sorted(found["errors"].items()))
    parts.extend(Text(f"  {plain(name)}: has left; if it returns, it needs the new keys", style="yellow") for name in found["left"])
    table = columns("fingerprint", "primary", "members", "primary on", right=("members", "primary on"))
    for row in found["keys"]:
        counts = (f"{count} of {found['expected_acks']}" for count in (row["members"], row["encrypting_members"]))
        table.add_row(plain(row["fingerprint"]), "yes" if row["primary"] else "", *counts)
    return Group(*parts, table)


def gap(found: EventGap) -> str:
    missed = found["missed"]
    return f"-- missed {'an unknown number of' if missed is None else missed} events --"


def event(found: MemberEvent) -> str:
    """Format an event as one line."""
    at = datetime.fromtimestamp(found["at"]).astimezone().strftime("%H:%M:%S.%f")[:-3]
    return f"{at}  {plain(found['kind']):<9}{plain(found['member'])}  {plain(found['detail'])}".rstrip()
