"""Terminal output for consensus commands."""

from datetime import datetime
from typing import Final

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from agent.cli.cluster_text import columns
from agent.cli.messages import plain
from agent.consensus import health_text
from agent.consensus.hierarchy.status import GlobalStatus
from agent.consensus.status import MemberStatus, ModeStatus, SelectorStatus
from agent.core.text import plural
from agent.features.consensus.bodies import ConsensusStatus, ModeChangeAccepted

ROLES: Final = {"leader": "green", "voter": "", "learner": "bright_black", "client": "bright_black", "absent": "yellow"}


def size(size_bytes: int) -> str:
    """Format a byte count in its largest unit."""
    found = float(size_bytes)
    for unit in ("B", "KiB", "MiB"):
        if found < 1024:
            return f"{found:.0f} {unit}"
        found /= 1024
    return f"{found:.1f} GiB"


def _fields(lines: list[tuple[str, str]]) -> Table:
    table = Table(box=None, show_header=False, pad_edge=False)
    for name, value in lines:
        table.add_row(Text(name, style="bold"), Text(plain(value)))
    return table


def status(found: ConsensusStatus) -> RenderableType:
    """Render the group's status and its members."""
    lines = [
        ("agent", f"{found['name']}: {found['state']}, {found['role']}" + ("" if found["durable"] else ", in memory")),
        ("group", f"{found['group']} {found['group_id']}".strip()),
        ("leader", found["leader_name"] or "none"),
        ("term, mode", f"{found['term']}, {found['mode']} (epoch {found['epoch']})"),
        ("committed, applied", f"{found['commit']}, {found['applied']}"),
        ("log, snapshot", f"{size(found['log_bytes'])}, {size(found['snapshot_bytes'])} up to {found['snapshot_index']}"),
    ]
    if health := found["health"]:
        lines.append(("voters", f"{health['voters']}; {health_text.margin(health)}"))
        lines.extend(("problem", health_text.impairment(member)) for member in health["impaired"])
        lines.extend(("problem", health_text.nearly_full(limit)) for limit in health["nearly_full"])
    if found["reason"]:
        lines.append(("waiting for" if found["state"] != "off" else "off", found["reason"]))
    if not found["writable"] and found["state"] == "member":
        lines.append(("disk", "writes fail: this agent is read-only until space is freed"))
    if found["groups_seen"] > 1:
        lines.append(("groups", f"{found['groups_seen']} groups share this name: keep only one (docs/operations/consensus.md)"))
    if found["last_change"]:
        lines.append(("last change", found["last_change"]))
    parts: list[RenderableType] = [_fields(lines), Text(""), members(found["members"])]
    if found["global"] is not None:
        parts += [Text(""), regions(found["global"])]
    return Group(*parts)


def regions(found: GlobalStatus) -> RenderableType:
    """Render the global group's status and its regions."""
    representative = f", represented by {found['is_representative']}" if found["is_representative"] else ""
    lines = [
        ("global group", f"{found['group']} {found['group_id']}".strip()),
        ("this region", f"{found['region']}: {found['state']}{representative}"),
        ("leading region", found["leader_region"] or f"none for {found['leaderless_s']:.0f} s"),
        ("term", str(found["term"])),
        ("committed, applied", f"{found['commit']}, {found['applied']}"),
        ("local copy", "of unknown age" if found["staleness_s"] is None else f"at most {found['staleness_s']:.1f} s old"),
    ]
    if found["reason"]:
        lines.append(("waiting for" if found["state"] != "off" else "off", found["reason"]))
    rows = columns("region", "role", "seen", "connected", "match")
    for row in sorted(found["regions"], key=lambda row: (row["role"] == "absent", row["region"])):
        rows.add_row(
            Text(plain(row["region"])),
            Text(row["role"], style=ROLES[row["role"]]),
            *(Text("yes" if holds else "no", style="" if holds else "red") for holds in (row["seen"], row["connected"])),
            Text("" if row["match"] is None else str(row["match"])),
        )
    return Group(_fields(lines), Text(""), rows)


def regrouping(order: str, found: GlobalStatus) -> str:
    """Describe what `regions recover` or `join` would do."""
    region, others = found["region"], [row["region"] for row in found["regions"] if row["region"] != found["region"]]
    if order == "join":
        return (
            f"would discard the global state in {region} and wait to be added to the group recovered by another region; pass --yes to apply"
        )
    return (
        f"would bootstrap a new global group with only {region}, from its local copy (up to index {found['commit']}, plus later "
        f"local entries); pass --yes to apply\nFirst ensure that {', '.join(others) or 'other regions'} cannot return with the old "
        "state. Then run `join` in each surviving region and admit it with `add`."
    )


def mode(found: ModeStatus) -> RenderableType:
    """Render the active consensus protocol and its selection state."""
    if not found["mode"]:
        return Text("this agent is not a group member: point --admin at a member")
    since = datetime.fromtimestamp(found["since_s"]).isoformat(sep=" ") if found["since_s"] else "bootstrap"
    lines = [
        ("mode", f"{found['mode']}{', pinned' if found['pinned'] else ''}{', switching' if found['switching'] else ''}"),
        ("epoch", f"{found['epoch']}, after index {found['since_index']}, since {since}"),
        ("reason", found["reason"]),
        ("election", f"{found['election_ms']} ms, set through the log" if found["election_ms"] else ""),
        ("configured", found["configured"]),
    ]
    if found["blank"]:
        lines.append(("state", "is being fetched from other members"))
    if found["refused"]:
        lines.append(("not yet", found["refused"]))
    keyless = [name for name, known in found["keys"].items() if not known]
    if keyless:
        lines.append(("without key", ", ".join(sorted(keyless))))
    approvals = found["approvals"]
    if approvals is not None:
        lines.append(
            ("requested here", f"{approvals['mode']}; requested by {plural(approvals['voters'], 'voter')}, {approvals['needed']} required")
        )
    if found["suspicions"]:
        lines.append(("suspicions", ", ".join(f"{kind} {count}" for kind, count in sorted(found["suspicions"].items()))))
    lines += _rules(found["rules"])
    return _fields([(name, value) for name, value in lines if value])


def _rules(rules: SelectorStatus | None) -> list[tuple[str, str]]:
    if rules is None:
        return []
    stats, advice = rules["metrics"], rules["advice"]
    advised = f"{advice['mode']}, election {advice['election_ms']} ms: {advice['gain']:.0%} lower command latency" if advice else ""
    commands = f"{stats['commands_s']:.1f} commands/s, {stats['conflicts']:.1%} in conflict"
    return [
        ("model recommends", advised),
        ("rules recommend", f"{rules['recommendation']}: {rules['reason']}" if rules["recommendation"] else "nothing yet"),
        ("metrics", f"{commands}, round trip {stats['rtt_s'] * 1000:.1f} ms, {stats['loss']:.2%} lost, {stats['wrong']} invalid messages"),
    ]


def ordered_mode(found: ModeChangeAccepted) -> str:
    """Describe the result of a mode change request."""
    approvals = found["approvals"]
    if approvals is not None:
        requested = f"{approvals['mode']} is requested by {plural(approvals['voters'], 'voter')}"
        return f"{requested}, {approvals['needed']} required: repeat the command on the other voters"
    return f"{found['mode']}: started; run `pilotfish consensus mode` to see progress"


def members(rows: list[MemberStatus]) -> RenderableType:
    """Render one row per member."""
    table = columns("agent", "role", "next role", "alive", "zone", "region", "priority", "address", "log", "match")
    for row in sorted(rows, key=lambda row: (row["role"] not in ("leader", "voter"), row["role"] != "learner", row["name"])):
        table.add_row(
            Text(plain(row["name"])),
            Text(row["role"], style=ROLES[row["role"]]),
            Text(row["pending_role"]),
            Text("yes" if row["alive"] else "no", style="" if row["alive"] else "red"),
            Text(plain(row["zone"])),
            Text(plain(row["region"])),
            Text(str(row["priority"])),
            Text(plain(row["address"])),
            Text("disk" if row["durable"] else "memory"),
            Text("" if row["match"] is None else str(row["match"])),
        )
    return table
