"""`pilotfish purge`: remove cached HTTP responses from an agent and its cluster."""

import argparse
import json
import sys

from agent.admin.responses import Purged
from agent.cli.admin_client import Admin, AdminError, add_admin
from agent.cli.messages import fail, plain, warn
from agent.core.statuses import UpstreamStatus

SELECTORS = {
    "prefix": "every URL that starts with this",
    "host": "every response of this host",
    "tag": "every response with this tag",
    "service": "every response of this service",
}
WAIT = "5s"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    selector = parser.add_mutually_exclusive_group(required=True)
    selector.add_argument("url", nargs="?", help="one URL, such as http://web.test/items/7")
    for name, meaning in SELECTORS.items():
        selector.add_argument(f"--{name}", help=meaning)
    selector.add_argument("--all", action="store_const", const=True, help="the whole cache")
    parser.add_argument("--soft", action="store_true", help="only mark them stale, so that they can still cover an outage")
    parser.add_argument("--local", action="store_true", help="leave the cluster's other agents alone")
    parser.add_argument("--json", action="store_true", help="print JSON")
    add_admin(parser)


def run(args: argparse.Namespace) -> int:
    """Exit 1 if an agent has not confirmed the purge, or if the only agent involved does not know the service."""
    body = {name: getattr(args, name) for name in ("url", *SELECTORS, "all") if getattr(args, name) is not None}
    body["soft"] = args.soft
    body |= {"cluster": False} if args.local else {"wait": WAIT}
    admin = Admin(args.admin)
    try:
        result, sent = admin.post("/cache/purge", Purged, body)
    except AdminError as error:
        return fail("purge", plain(str(error)))
    unconfirmed = [*result.get("missing", ()), *result.get("unreachable", ())]
    print(json.dumps(sent) if args.json else _describe(result, unconfirmed))
    problem = _unknown_service(admin, args.service) if args.service is not None and not result["purged"] else ""
    if problem:
        print(f"pilotfish purge: {plain(problem)}", file=sys.stderr)
    elif not result["purged"] and not args.all:
        warn("purge", "no cached response on this agent matched")
    is_alone = result.get("expected_acks", 1) == 1
    return 1 if unconfirmed or (problem and is_alone) else 0


def _unknown_service(admin: Admin, name: str) -> str:
    """Describe the mistake if the agent has no such service."""
    try:
        known = sorted(row["name"] for row in admin.get("/clusters", list[UpstreamStatus]).value)
    except AdminError:
        return ""  # the token may allow only purges
    if name in (*known, "passthrough"):
        return ""
    return f"this agent has no service {name!r}; it has: {', '.join(known) or 'none'}"


def _describe(result: Purged, unconfirmed: list[str]) -> str:
    line = f"{result['purged']} response(s) {'marked stale' if result['soft'] else 'purged'} on this agent"
    if result.get("expected_acks", 1) > 1:
        line += f"; {result['acked']} of {result['expected_acks']} agents confirmed"
    if unconfirmed:
        line += f"; not confirmed by {plain(', '.join(unconfirmed))}"
    return line
