"""`pilotfish why`: request a URL through the agent and explain the response, or show what a stored reply was told."""

import argparse
import json
import uuid
from collections.abc import Mapping, Sequence
from pathlib import Path
from urllib.parse import urldefrag

from agent.cli import http_client
from agent.cli.admin_client import Admin, AdminError, add_admin
from agent.cli.messages import fail
from agent.cli.responses import Response
from agent.proxy.telemetry.explanation import Explanation

STEP_TITLES = {"beyond": "remote cache"}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    subject = parser.add_mutually_exclusive_group(required=True)
    subject.add_argument("url", nargs="?", help="http:// URL to request through the agent")
    subject.add_argument("--reply", nargs=3, metavar=("PERSONA", "CONVERSATION", "ID"), help="show the sources of a stored reply's prompt")
    parser.add_argument(
        "--api", help="with --reply, the agent's API: host:port or unix:/path (default: $PILOTFISH_API, then the local agent)"
    )
    parser.add_argument("--proxy", default="http://127.0.0.1:15001", help="the agent's egress listener")
    parser.add_argument("--data", "-d", metavar="JSON", help="POST this body instead of sending a GET; @FILE reads it from a file")
    parser.add_argument("--header", "-H", action="append", default=[], metavar="'NAME: VALUE'", help="add a request header; repeatable")
    add_admin(parser)
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    if args.reply:
        from agent.cli import reply_sources

        return reply_sources.show(args.api, *args.reply, as_json=args.json)
    try:
        body = None if args.data is None else Path(args.data[1:]).read_bytes() if args.data.startswith("@") else args.data.encode()
        found, sent = ask(args.url, args.proxy, args.admin, body, args.header)
    except (OSError, ValueError, AdminError) as error:
        return fail("why", error)
    print(json.dumps(sent, indent=2) if args.json else as_text(found))
    return 0


def ask(url: str, proxy: str, admin: str, data: bytes | None = None, lines: Sequence[str] = ()) -> Response[Explanation]:
    """Send a request and return its explanation.

    It comes from the response if the agent allows that, and otherwise from the admin API by request ID. Raises OSError, ValueError or
    AdminError.
    """
    url = url if "://" in url else f"http://{url}"
    if url.lower().startswith("https:"):
        raise ValueError(
            f"{url}: the agent only tunnels HTTPS and cannot explain its responses; use the http:// URL that the application requests"
        )
    request_id = uuid.uuid4().hex
    headers = {} if data is None else {"Content-Type": "application/json"}
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon:
            raise ValueError("--header: expected NAME: VALUE")
        headers[name.strip().title()] = value.strip()
    headers |= {"X-Request-Id": request_id, "X-Pilotfish-Why": "1"}
    try:
        with http_client.request(proxy, "GET" if data is None else "POST", urldefrag(url).url, data, headers, timeout_s=60) as response:
            body = response.read()
    except http_client.ConnectError as error:
        raise AdminError(f"cannot connect to an agent at {proxy}: {error}. Pass --proxy HOST:PORT") from error
    if response.status >= 300 or not response.headers.get("X-Pilotfish-Why"):
        return Admin(admin).get(f"/why?id={request_id}", Explanation)
    return Admin(proxy).read("", body, Explanation)


def as_text(found: Explanation) -> str:
    """Format an explanation for the terminal."""
    ask = found["request"]
    took = f"{found['ms']:g} ms"
    lines = [f"{ask['method']} http://{ask['authority']}{ask['target']} -> {found['status']} ({found['outcome']}) in {took}"]
    if found.get("flag"):
        lines.append(f"  {found['flag']}: {found['flag_meaning']}; {found['detail']}")
    if found.get("miss_reason"):
        lines.append(f"  not served from the cache ({found['miss_reason']}): {found['miss_meaning']}")
    for step in found["steps"]:
        at = f"{step['at_ms']:8.3f} ms" if "at_ms" in step else " " * 11
        fields = {key: value for key, value in step.items() if key not in ("step", "at_ms", "compared")}
        rest = ", ".join(f"{key}={_short(value)}" for key, value in fields.items() if value not in ("", None, []))
        lines.append(f"{at}  {STEP_TITLES.get(step['step'], step['step'])}: {rest}".removesuffix(": "))
        lines.extend(dict.fromkeys(f"{'':15}{_candidate(row)}" for row in step.get("compared", [])))  # a sole endpoint is drawn twice
    configured = {path: row for path, row in found.get("settings", {}).items() if row["source"] != "default"}
    if configured:
        lines.append("settings (all others are defaults; --json lists them):")
        lines.extend(f"  {path} = {json.dumps(row['value'])}  from {row['source']}" for path, row in configured.items())
    return "\n".join(lines)


def _candidate(row: Mapping[str, object]) -> str:
    details = [f"{key}={_short(row[key])}" for key in ("in_flight", "breaker", "healthy") if key in row]
    if "ewma_ms" in row:
        details.insert(0, f"ewma_ms={row['ewma_ms']}" if row.get("measured", True) else "latency not measured yet")
    return f"{row['address']} cost {row['cost']:g}" + (f" ({', '.join(details)})" if details else "")


def _short(value: object) -> str:
    if isinstance(value, dict):
        return "(" + ", ".join(f"{key}={_short(item)}" for key, item in value.items()) + ")"
    return {True: "yes", False: "no"}[value] if isinstance(value, bool) else str(value)
