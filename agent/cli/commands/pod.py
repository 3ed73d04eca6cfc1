"""`pilotfish pod`: lifecycle steps that injected containers run: redirect, await-redirect, await, leave."""

import argparse
import os
import signal
import sys
import time
from typing import Final

from agent.cli.argument_types import duration
from agent.cli.messages import fail

ADMIN: Final = "127.0.0.1:15020"
POLL_S: Final = 0.1
_NFT: Final = ("nft", "-f", "-")
QUIET_S: Final = 2.0
"""Other containers count as exited after this long without sockets, which allows for gaps between a client's connections."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(dest="command", required=True, metavar="redirect|await-redirect|await|leave")
    redirect = commands.add_parser("redirect", help="redirect the pod's connections to the agent (requires NET_ADMIN)")
    redirect.add_argument("--agent-user", type=int, required=True, help="agent's user ID; its connections are not redirected")
    redirect.add_argument("--outbound-ports", type=_list, default=("80",), help="comma-separated outbound ports and ranges to redirect")
    redirect.add_argument("--exclude-outbound-ports", type=_list, default=(), help="comma-separated ports that bypass the agent")
    redirect.add_argument("--exclude-outbound-networks", type=_list, default=(), help="comma-separated CIDR ranges that bypass the agent")
    redirect.add_argument("--inbound-port", type=int, default=0, help="application port to redirect to the agent (default: none)")
    redirect.add_argument("--all-inbound", action="store_true", help="redirect every inbound TCP port except the agent's own")
    redirect.add_argument("--exclude-inbound-ports", type=_list, default=(), help="further exceptions to --all-inbound")
    redirect.add_argument("--families", type=_list, default=("ipv4",), help="comma-separated address families: ipv4, ipv6")
    redirect.add_argument("--print", action="store_true", help="print the rules without applying them")
    gate = commands.add_parser("await-redirect", help="wait until the node plugin has redirected the pod's connections")
    gate.add_argument("rules", help="the rules that the pod needs, as JSON; set by the injector")
    wait = commands.add_parser("await", aliases=["wait"], help="wait until the agent is ready")
    wait.set_defaults(command="await")
    wait.add_argument("--timeout", type=duration, default=60.0, help="maximum time to wait (default: 60s)")
    leave = commands.add_parser("leave", help="announce the agent's shutdown while it keeps serving traffic")
    leave.add_argument(
        "--after-others", type=duration, default=0.0, help="maximum time to wait for the pod's other containers to exit (default: 0s)"
    )
    for one in (wait, leave):
        one.add_argument("--admin", default=os.environ.get("PILOTFISH_LISTEN_ADMIN", ADMIN), help="the agent's admin address")


def _list(text: str) -> tuple[str, ...]:
    return tuple(part.strip() for part in text.split(",") if part.strip())


def run(args: argparse.Namespace) -> int:
    return {"redirect": _redirect, "await-redirect": _await_redirect, "await": _await, "leave": _leave}[args.command](args)


def _redirect(args: argparse.Namespace) -> int:
    import shutil

    from agent.fleet.injector.redirect import Redirection, iptables_rules, nft_rules
    from agent.fleet.injector.refusal_rules import refusal_rules

    try:
        redirection = Redirection(
            agent_user=args.agent_user,
            outbound_ports=args.outbound_ports,
            exclude_outbound_ports=args.exclude_outbound_ports,
            exclude_outbound_networks=args.exclude_outbound_networks,
            inbound_port=args.inbound_port,
            all_inbound=args.all_inbound,
            exclude_inbound_ports=args.exclude_inbound_ports,
            families=args.families,
        )
        scripts: list[tuple[tuple[str, ...], str]] = [(_NFT, nft_rules(redirection))]
    except ValueError as error:
        return fail("pod redirect", error, 2)
    if args.print:
        print(scripts[0][1], refusal_rules(redirection), sep="", end="")
        return 0
    has_nft = shutil.which("nft") is not None
    if not has_nft:
        tools = {"ipv4": "iptables-restore", "ipv6": "ip6tables-restore"}
        scripts = [((tools[family], "--noflush"), iptables_rules(redirection, family)) for family in args.families]
    for command, rules in scripts:
        if problem := _apply(command, rules):
            return fail("pod redirect", f"{command[0]}: {problem}")
    if has_nft and (problem := _apply(_NFT, refusal_rules(redirection))):
        print(f"pilotfish pod redirect: connections to servers that are down will be reset, not refused: nft: {problem}", file=sys.stderr)
    print(f"pilotfish pod redirect: outbound ports that go through the agent: {', '.join(args.outbound_ports) or 'none'}")
    return 0


def _apply(command: tuple[str, ...], rules: str) -> str:
    """Return why the command failed, or an empty string."""
    import subprocess

    try:
        result = subprocess.run(command, input=rules, capture_output=True, text=True, check=False)
    except OSError as error:
        return str(error)
    return result.stderr.strip() if result.returncode else ""


def _await_redirect(args: argparse.Namespace) -> int:
    """There is no time limit: a failure would only add the kubelet's backoff to the wait."""
    from agent.fleet.injector.node.gate import is_redirected, wait_for_rules

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # PID 1 would ignore it
    if not is_redirected():
        print("waiting for the node plugin on this node; the chart installs it with nodePlugin.enabled=true", flush=True)
        wait_for_rules(args.rules)
    print("the pod's connections go through the agent")
    return 0


def _await(args: argparse.Namespace) -> int:
    from agent.cli.admin_client import Admin, AdminError

    deadline = time.monotonic() + args.timeout
    while True:
        try:
            Admin(args.admin).call("GET", "/readyz/outbound")
            return 0
        except AdminError as error:
            if time.monotonic() >= deadline:
                return fail("pod await", error)
        time.sleep(POLL_S)


def _leave(args: argparse.Namespace) -> int:
    from agent.app.pod_activity import others_have_sockets
    from agent.cli.admin_client import Admin, AdminError

    try:
        Admin(args.admin).call("POST", "/withdraw", {})
    except AdminError as error:
        return fail("pod leave", error)
    now = time.monotonic()
    deadline = now + args.after_others
    seen = now
    while now < deadline and now - seen < QUIET_S:
        if others_have_sockets(os.getuid()):
            seen = now
        time.sleep(POLL_S)
        now = time.monotonic()
    return 0
