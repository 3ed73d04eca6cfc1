"""`pilotfish network`: show a gateway's paths, links and traffic classes. Exits 1 if a tunnel is unusable."""

import argparse

from rich.console import Group

from agent.cli.admin_client import Admin, AdminError, add_admin
from agent.cli.agent_status import AgentStatus
from agent.cli.cluster_text import columns, print_result
from agent.cli.consensus_text import size
from agent.cli.messages import fail, plain
from agent.cluster.network.status import GatewayStatus


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("action", nargs="?", choices=["status"], help="show the gateway's status (the default)")
    add_admin(parser)
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    try:
        agent, sent = Admin(args.admin).get("/status", AgentStatus)
        if (status := agent["network"]) is None:
            raise AdminError(f"the agent at {args.admin} is not a gateway: it has no `network.bind`")
    except AdminError as error:
        return fail("network", error)
    print_result(args.json, sent["network"], lambda: _render(status))
    return int(any(problem.severe for problem in status.problems))


def _path_name(hop: str | None, region: str) -> str:
    return "no path" if hop is None else "direct" if hop == region else f"via {hop}"


def _render(status: GatewayStatus) -> Group:
    paths = columns("tunnel", "listen", "to", "class", "path", "connections", "cost", right=("connections",))
    for path in status.paths:
        costs = ", ".join(f"{_path_name(hop, path.region)} {cost:g} ms" for hop, cost in path.costs_ms.items())
        chosen = _path_name(path.next_hop, path.region)
        paths.add_row(*map(plain, (path.tunnel, path.listen, path.region, path.traffic_class, chosen, str(path.connections), costs)))
    links = columns("link", "address", "state", "round trip", "loss", "capacity", "identity", right=("round trip", "loss", "capacity"))
    for link in status.links:
        capacity = f"{size(int(link.throughput))}/s" if link.throughput else "unknown"
        measured = ("up", f"{link.rtt_ms} ms", f"{link.loss:.1%}", capacity, plain(link.identity)) if link.up else ("down",)
        links.add_row(plain(link.region), plain(link.address), *measured)
    classes = columns("class", "weight", "limit", "sent", "queued", right=("weight", "limit", "sent", "queued"))
    for one in status.classes:
        limit = f"{size(one.bandwidth)}/s" if one.bandwidth else "none"
        classes.add_row(plain(one.name), str(one.weight), limit, size(one.sent_bytes), size(one.queued_bytes))
    title = f"gateway of {status.region}; open connections: {status.connections}; relayed for others: {size(status.relayed_bytes)}"
    problems = (f"{'!' if one.severe else '-'} {plain(one.text)}\n    {plain(one.advice)}" for one in status.problems)
    return Group(plain(title), *problems, "", paths if status.paths else "no tunnels", "", links, "", classes)
