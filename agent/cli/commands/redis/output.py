"""Terminal and JSON output for `pilotfish redis`. Text from servers is treated as untrusted."""

from typing import Any, Final

import msgspec
from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from agent.cache.redis.cluster.finding import CRITICAL, INFO, WARNING, Finding
from agent.cache.redis.cluster.load import weights
from agent.cache.redis.cluster.plan import SlotMovePlan
from agent.cache.redis.cluster.repair import ASSIGN, BRING_HOME, CLOSE, FINISH, SETTLE, Repair
from agent.cache.redis.cluster.rows import Row
from agent.cache.redis.cluster.slots import SLOTS, text
from agent.cache.redis.cluster.topology import Topology
from agent.cache.redis.cluster.units import size
from agent.cache.redis.manager.inspection import CLUSTER, SENTINEL, Inspection
from agent.cache.redis.manager.rebalance import Outcome
from agent.cli.cluster_text import ago, columns
from agent.cli.messages import plain

SEVERITIES: Final = {CRITICAL: "bold red", WARNING: "yellow", INFO: "bright_black"}
STATES: Final = {"up": "green", "suspected": "yellow", "unreachable": "red", "failed": "red"}
SHOWN: Final = 10
"""Maximum rows shown for hot slots, big keys and skipped moves."""


def inspection_json(inspection: Inspection) -> dict[str, Any]:
    """Return the inspection result as JSON-compatible data."""
    return {
        "mode": inspection.mode,
        "name": inspection.name,
        "nodes": msgspec.to_builtins(inspection.rows),
        "sentinels": msgspec.to_builtins(inspection.sentinels),
        "heaviest_slots": [
            {"slot": slot, "load": share, **msgspec.to_builtins(inspection.loads[slot])} for slot, share in _heaviest(inspection)
        ],
        "big_keys": msgspec.to_builtins(inspection.big),
        "findings": msgspec.to_builtins(inspection.findings),
    }


def status(seen: Inspection) -> RenderableType:
    """Render the summary, nodes, hottest slots, biggest keys and findings."""
    parts: list[RenderableType] = [_head(seen), Text(""), _nodes(seen.rows, seen.mode)]
    if seen.sentinels:
        parts += [Text(""), _sentinels(seen)]
    if seen.topology is not None:
        parts += _slots(seen)
    if seen.big:
        table = columns("big key", "kind", "size", "elements", "slot", right=("size", "elements", "slot"))
        for key in seen.big[:SHOWN]:
            table.add_row(Text(plain(key.key)), key.kind, size(key.bytes), str(key.elements), str(key.slot))
        parts += [Text(""), table]
    return Group(*parts, Text(""), problems(seen.findings))


def _head(seen: Inspection) -> Text:
    primaries = [row for row in seen.rows if row.role == "primary"]
    up = [row for row in seen.rows if row.state == "up"]
    stats = (
        f"{sum(row.keys for row in primaries)} keys, {size(sum(row.memory_bytes for row in primaries))}, "
        f"{sum(row.ops for row in up):.0f} operations per second"
    )
    label = {
        CLUSTER: "cluster",
        SENTINEL: f"{plain(seen.name)}, watched by {_plural(len(seen.sentinels), 'Sentinel', 'Sentinels')}",
    }.get(seen.mode, "standalone")
    summary = Text(
        f"{label}: {_plural(len(primaries), 'primary', 'primaries')}, {_plural(len(seen.rows) - len(primaries), 'replica', 'replicas')}, "
    )
    summary.append(f"{len(up)} of {len(seen.rows)} up; ")
    if seen.topology is not None:
        covered = sum(1 for owner in seen.topology.owners if owner)
        summary.append(f"{covered} of {SLOTS} slots owned; ", style="" if covered == SLOTS else "bold red")
    return summary.append(stats)


def _plural(count: int, one: str, more: str) -> str:
    return f"{count} {one if count == 1 else more}"


def _nodes(rows: list[Row], mode: str) -> Table:
    names = ["node", "role", "state", "of"]
    if mode == CLUSTER:
        names.append("slots")
    names += ["keys", "memory", "ops/s", "hits", "cpu", "ping ms", "clients", "lag", "saved", "version"]
    table = columns(*names, right=("slots", "keys", "ops/s", "hits", "cpu", "ping ms", "clients", "lag", "saved"))
    for row in rows:
        state = Text(row.state, style=STATES.get(row.state, ""))
        cells: list[str | Text] = [plain(row.address), row.role, state, plain(row.primary) or "-"]
        if mode == CLUSTER:
            cells.append(str(row.slots) if row.role == "primary" else "-")
        if row.error:
            table.add_row(*cells)
            continue
        limit = f" of {size(row.memory_max_bytes)}" if row.memory_max_bytes else ""
        saved = "aof" if row.aof else "never" if row.saved_s is None else f"{ago(row.saved_s)} ago"
        lag = "-" if row.role == "primary" else size(row.lag_bytes) if row.link == "up" else Text("cut off", style="red")
        cells += [str(row.keys), size(row.memory_bytes) + limit, f"{row.ops:.0f}", "-" if row.hit_ratio is None else f"{row.hit_ratio:.0%}"]
        cells += [f"{row.cpu:.0%}", f"{row.ping_ms:.2f}", str(row.clients), lag, saved, row.version]
        table.add_row(*cells)
    return table


def _sentinels(seen: Inspection) -> Table:
    table = columns("sentinel", "names", "flags", "others", "quorum", right=("others",))
    for view in seen.sentinels:
        if view.error:
            table.add_row(view.address, Text(plain(view.error), style="red"))
        else:
            quorum = Text(plain(view.quorum), style="red") if view.quorum else Text("yes", style="green")
            table.add_row(view.address, plain(view.primary), plain(view.flags), str(view.others), quorum)
    return table


def _slots(seen: Inspection) -> list[RenderableType]:
    assert seen.topology is not None
    if not seen.loads:
        return []
    ops = any(load.ops for load in seen.loads.values())
    table = columns("heaviest slot", "on", "keys", "about", "ops/s", "load", right=("heaviest slot", "keys", "about", "ops/s", "load"))
    for slot, share in _heaviest(seen)[: SHOWN // 2]:
        load = seen.loads[slot]
        where = seen.topology.name(seen.topology.owners[slot])
        table.add_row(str(slot), where, str(load.keys), size(load.bytes), f"{load.ops:.0f}" if ops else "-", f"{share:.2%}")
    return [Text(""), table]


def _heaviest(inspection: Inspection) -> list[tuple[int, float]]:
    """Slots with keys or operations, and their share of the load."""
    weight = weights(inspection.loads)
    return sorted(((slot, weight[slot]) for slot in inspection.loads), key=lambda pair: (-pair[1], pair[0]))[:SHOWN]


def problems(findings: list[Finding]) -> RenderableType:
    if not findings:
        return Text("no problems found", style="green")
    places: dict[tuple[str, ...], list[str]] = {}
    for one in findings:
        places.setdefault((one.severity, one.code, one.found, one.expected, one.advice), []).append(one.where)
    parts: list[Text] = []
    for (severity, code, found, expected, advice), where in places.items():
        line = Text(f"{severity:<9}", style=SEVERITIES[severity])
        line.append(f"{plain(_places(where))}: {plain(found)}; expected {plain(expected)}", style="")
        parts.append(line)
        parts.append(Text(f"         {plain(advice)} [{code}]", style="bright_black"))
    return Group(*parts)


def _places(where: list[str]) -> str:
    shown = ", ".join(where[:3])
    return shown + (f" and {len(where) - 3} more" if len(where) > 3 else "")


def plan_json(made: SlotMovePlan) -> dict[str, Any]:
    found = msgspec.to_builtins(made)
    return {**found, "imbalance_before": made.imbalance_before, "imbalance_after": made.imbalance_after}


def plan(made: SlotMovePlan, hint: bool = False) -> RenderableType:
    """Render a plan: its reasons, its moves, and each node's load before and after."""
    parts: list[RenderableType] = [Text(plain(line)) for line in made.reasons]
    titles = ("node", "slots", "keys", "about", "ops/s", "load", "fair", "off by")
    after = {node.id: node for node in made.after}
    names = {node.id: node.name for node in made.before}
    table = columns(*titles, right=titles[1:])
    ops = any(node.ops for node in made.before)
    for node in made.before:
        then = after[node.id]
        moved = then.slots != node.slots
        arrow = [
            (str(node.slots), str(then.slots)),
            (str(node.keys), str(then.keys)),
            (size(node.bytes), size(then.bytes)),
            (f"{node.ops:.0f}", f"{then.ops:.0f}") if ops else ("-", "-"),
            (f"{node.share:.1%}", f"{then.share:.1%}"),
        ]
        shown = [f"{now} → {later}" if moved and now != later else now for now, later in arrow]
        off = f"{node.over:+.0%} → {then.over:+.0%}" if moved else f"{node.over:+.0%}"
        table.add_row(node.name, *shown, f"{node.fair:.1%}", off)
    parts += [Text(""), table]
    if made.moves:
        pairs: dict[tuple[str, str], list[int]] = {}
        for move in made.moves:
            pairs.setdefault((move.source, move.target), []).append(move.slot)
        parts.append(Text(""))
        for (source, target), slots in pairs.items():
            parts.append(Text(f"{names[source]} → {names[target]}: {len(slots)} slots ({text(slots)})"))
        first = made.moves[0]
        parts.append(Text(f"first: slot {first.slot}, {first.share:.2%} of the load, {first.keys} keys, about {size(first.bytes)}"))
    if hint:
        parts += [Text(""), Text("nothing was moved: pass --yes to apply the plan", style="yellow")]
    return Group(*parts)


def outcome(found: Outcome, planned: int) -> RenderableType:
    """Render the result of executing a plan."""
    stats = found.figures
    summary = (
        f"{stats.slots} of {planned} slots moved with {stats.keys} keys, about {size(stats.bytes)}, in {found.seconds:.1f} s;"
        f" {found.paused_s:.1f} s of it paused for latency"
    )
    parts = [Text(summary, style="" if found.stopped or found.skipped else "green")]
    extra = [
        ("calls retried", stats.repeated),
        ("calls after which replicas lagged", stats.lagging),
        ("failovers", stats.recovered),
    ]
    parts += [Text(f"{name}: {count}", style="yellow") for name, count in extra if count]
    parts += [Text(plain(f"slot {one.slot} skipped: {one.why}"), style="yellow") for one in found.skipped[:SHOWN]]
    if len(found.skipped) > SHOWN:
        parts.append(Text(f"and {len(found.skipped) - SHOWN} more skipped", style="yellow"))
    if found.stopped:
        parts.append(Text(plain(found.stopped), style="red"))
    return Group(*parts)


def repair(one: Repair, topology: Topology) -> str:
    """Describe a repair in one line."""
    node, other = topology.name(one.node), topology.name(one.other)
    descriptions = {
        FINISH: f"resume migration from {node} to {other}",
        CLOSE: f"clear migration state on {node}",
        SETTLE: f"notify {node} that {other} owns it",
        BRING_HOME: f"move its keys from {node} to {other}",
        ASSIGN: f"assign to {node}",
    }
    return plain(f"slot {one.slot}: {descriptions[one.kind]} ({one.why})")
