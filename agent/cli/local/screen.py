"""The addresses and suggested commands shown once the local fleet is running."""

from agent.cli.local.fleet import Fleet
from agent.cli.local.members import NEXT, SERVICE


def screen(fleet: Fleet, command: str) -> str:
    """Render the screen. `command` is how to invoke this program."""
    plan = fleet.plan
    first, last = plan.members[0], plan.members[-1]
    console = plan.coordinators[0]["console"]
    where = "" if console == "127.0.0.1:15040" else f" --coordinator http://{console}"
    pids = {part.name: part.pid for part in fleet.parts}
    kinds = {part.kind for part in fleet.parts}
    regions = len({member.region for member in plan.members})
    heads = _count(len(plan.coordinators), "coordinator")
    lines = [
        "",
        f"{_count(len(plan.members), 'agent')} in {_count(regions, 'region')}, an application beside each, {heads}",
        "",
        f"  console      http://{console}/",
        f"  role-play    {fleet.roleplay_url}",
        f"  metrics      http://{first.admin}/metrics",
    ]
    if "Prometheus" in kinds:
        lines.append(f"  Prometheus   http://{fleet.prometheus}/alerts")
    if plan.tier is not None and "Redis" in kinds:
        lines.append(f"  Redis        {', '.join(plan.tier['nodes'])}: a cluster, the agents' L2")
    if "PostgreSQL" in kinds:
        lines.append(f"  PostgreSQL   {plan.database}: curl http://{first.egress}/visits/ada")
        status = f"pilotfish database status --config {fleet.folder / first.name}.yaml"
        lines.append(f"  two shards   {status}" if plan.sharding else "  unsharded    sharding needs PostgreSQL 17 and the postgres extra")
    lines += [f"  skipped      {why}" for why in fleet.missing]
    lines += ["", f"  {'agent':<8}{'zone':<7}{'requests to':<24}{'admin':<24}pid"]
    for member in plan.members:
        zone = f"{member.region}/{member.zone}"
        lines.append(f"  {member.name:<8}{zone:<7}http://{member.egress:<17}http://{member.admin:<17}{pids[member.name]}")
    lines += [
        "",
        "try, in another terminal, and look at the console:",
        f"  {command} rollout start {SERVICE} {NEXT} --steps 25%,50%,100% --step-for 10s --requests-min 20{where}",
        f"  kill -9 {pids[last.name]}    # the agent {last.name}: it restarts while the others keep serving",
        f"  {command} why http://{first.egress}/personas/ada --proxy http://{first.egress} --admin http://{first.admin}",
        "",
        "Ctrl-C stops everything",
    ]
    return "\n".join(lines)


def _count(number: int, what: str) -> str:
    return f"{number} {what}{'' if number == 1 else 's'}"
