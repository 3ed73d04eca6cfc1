"""The addresses and suggested commands shown once the local fleet is running."""

from typing import Final

from agent.core.text import plural
from agent.tools.demo.fleet import Fleet
from agent.tools.demo.layout import FleetLayout
from agent.tools.demo.services import NEXT, SHOP, TAVERN

UNSHARDED: Final = "  unsharded    sharding needs the postgres extra and PostgreSQL 17 or later; `make up` installs both, given micromamba"


def screen(fleet: Fleet, command: str) -> str:
    """Render the screen. `command` is how to invoke this program."""
    plan = fleet.plan
    first, last = plan.members[0], plan.members[-1]
    console = plan.coordinators[0]["console"]
    where = "" if console == "127.0.0.1:15040" else f" --coordinator http://{console}"
    pids = {part.name: part.pid for part in fleet.parts}
    kinds = {part.kind for part in fleet.parts}
    regions = len({member.region for member in plan.members})
    heads = plural(len(plan.coordinators), "coordinator")
    lines = [
        "",
        f"{plural(len(plan.members), 'agent')} in {plural(regions, 'region')}, an application beside each, {heads}",
        "",
        f"  console      http://{console}/",
        f"  health       {command} fleet status{where}",
        f"  role-play    {fleet.roleplay_url}",
        f"  SDK          {first.api}: Sidecar({'' if first.api == '127.0.0.1:15030' else f'{first.api!r}, admin={first.admin!r}'})",
        f"  metrics      http://{first.admin}/metrics",
    ]
    if "Prometheus" in kinds:
        lines.append(f"  Prometheus   http://{fleet.prometheus}/alerts")
    if plan.tier is not None and "Redis" in kinds:
        lines.append(f"  Redis        {', '.join(plan.tier['nodes'])}: a cluster, the agents' L2")
    if "PostgreSQL" in kinds:
        lines.append(f"  PostgreSQL   {plan.database}: curl http://{first.egress}/visits/ada")
        status = f"{command} database status --config {fleet.folder / first.name}.yaml"
        lines.append(f"  two shards   {status}" if plan.sharding else UNSHARDED)
    lines += [f"  skipped      {why}" for why in fleet.missing]
    lines += ["", f"  {'agent':<8}{'zone':<7}{'runs':<8}{'requests to':<24}{'admin':<24}pid"]
    for member in plan.members:
        zone, runs = f"{member.region}/{member.zone}", TAVERN if member in plan.taverns else SHOP
        lines.append(f"  {member.name:<8}{zone:<7}{runs:<8}http://{member.egress:<17}http://{member.admin:<17}{pids[member.name]}")
    lines += [
        "",
        "break it from another terminal, after a minute in which it learns what is normal; each second command undoes the first:",
        *_faults(plan),
        "",
        f"also try a canary rollout, killing the agent {last.name} (it restarts while the others keep serving), and explaining a request:",
        f"  {command} rollout start {SHOP} {NEXT} --steps 25%,50%,100% --step-for 10s --requests-min 20{where}",
        f"  kill -9 {pids[last.name]}",
        f"  {command} why http://{first.egress}/personas/ada --proxy http://{first.egress} --admin http://{first.admin}",
        "",
        "Ctrl-C stops everything",
    ]
    return "\n".join(lines)


def _faults(plan: FleetLayout) -> list[str]:
    faults = [("slow payments: an incident names the cause", f"POST http://{plan.payments}/slow", f"DELETE http://{plan.payments}/slow")]
    if plan.leaky is not None:
        url = f"http://{plan.leaky.application}/leak"
        faults.append((f"leak memory on {plan.leaky.name}: its failure is predicted", f"POST {url}", f"DELETE {url}"))
    if plan.link:
        effect = "lore is rerouted, documents are partitioned" if len(plan.gateways) > 2 else "the regions are partitioned"
        faults.append((f"cut the link from eu to us: {effect}", f"POST http://{plan.link}/cut", f"POST http://{plan.link}/heal"))
    # No trailing comments: an interactive zsh would pass them to the command.
    return [line for effect, start, undo in faults for line in (f"  {effect}", f"    curl -X {start}", f"    curl -X {undo}")]
