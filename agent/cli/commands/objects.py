"""`pilotfish objects`: inspect and change the object cache through the application API."""

import argparse
import json
import os
import sys
from contextlib import suppress
from http.client import HTTPResponse
from urllib.parse import quote, urlencode

from rich.table import Table
from rich.text import Text

from agent.cache.objects.responses import HotListing, Objects, ObjectsPurged, ObjectWritten
from agent.cli import cluster_text as text
from agent.cli import http_client
from agent.cli.admin_client import Admin, AdminError, agent_request
from agent.cli.argument_types import read_value
from agent.cli.escaping import plain
from agent.cli.responses import Response
from agent.cli.unmatched import warn, with_nearest
from agent.runtime.api.errors import ErrorBody
from pilotfish.address import find_api


def add_arguments(parser: argparse.ArgumentParser) -> None:
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument(
        "--api", help="agent's API, host:port or unix:/path (default: $PILOTFISH_API, a socket in /run/pilotfish, then 127.0.0.1:15030)"
    )
    common.add_argument("--json", action="store_true", help="print JSON")
    commands = parser.add_subparsers(dest="command", required=True, metavar="status|hot|get|put|delete|purge")
    commands.add_parser("status", parents=[common], help="show memory use by namespace, and tier health")
    hot = commands.add_parser("hot", parents=[common], help="list the most requested objects in the fleet")
    hot.add_argument("--limit", type=int, default=20, help="maximum number of objects")
    get = commands.add_parser("get", parents=[common], help="write an object to standard output and its metadata to standard error")
    put = commands.add_parser("put", parents=[common], help="store an object")
    delete = commands.add_parser("delete", parents=[common], help="delete an object from every tier")
    for each in (get, put, delete):
        each.add_argument("namespace", help="namespace name")
        each.add_argument("key", help="object key")
    put.add_argument("value", help="literal text, @FILE, or - for standard input")
    put.add_argument("--ttl", help="time to live, such as 10s or 5m (default: the namespace's)")
    put.add_argument("--tags", help="comma-separated tags")
    put.add_argument(
        "--content-type", default="application/octet-stream", help="media type, such as application/json or application/msgpack"
    )
    purge = commands.add_parser("purge", parents=[common], help="purge a tag or a namespace from every tier and agent")
    purge.add_argument("namespace", help="namespace name")
    selector = purge.add_mutually_exclusive_group(required=True)
    selector.add_argument("--tag", help="purge objects with this tag")
    selector.add_argument("--all", action="store_true", help="purge the whole namespace")


def run(args: argparse.Namespace) -> int:
    try:
        return _COMMANDS[args.command](Admin(str(find_api(args.api))), args)
    except (AdminError, OSError, ValueError) as error:
        print(f"pilotfish objects {args.command}: {plain(str(error))}", file=sys.stderr)
        return 1


def _ask(
    api: Admin, method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None
) -> tuple[HTTPResponse, bytes]:
    """Return the response and its body. Raises AdminError for an error status."""
    try:
        with agent_request(api.address, method, path, body, headers or {}) as response:
            payload = response.read()
    except http_client.ConnectError as error:
        raise AdminError(f"{api.address}: {error} (set the address with --api or $PILOTFISH_API)") from error
    if response.status >= 400:
        try:
            problem = api.read(path, payload, ErrorBody).value
        except AdminError:
            raise AdminError(f"{method} {path}: {response.status}") from None
        raise AdminError(f"{problem['error']}: {problem['detail']}")
    return response, payload


def _call[T](
    api: Admin, method: str, path: str, kind: type[T], body: bytes | None = None, headers: dict[str, str] | None = None
) -> Response[T]:
    _, payload = _ask(api, method, path, body, headers)
    return api.read(path, payload, kind)


def _object_path(args: argparse.Namespace) -> str:
    return f"/v1/objects/{quote(args.namespace, safe='')}/{quote(os.fsencode(args.key), safe='')}"


def _status(api: Admin, args: argparse.Namespace) -> int:
    found, sent = _call(api, "GET", "/v1/objects", Objects)
    text.print_result(args.json, sent, lambda: _table(found))
    return 0


def _table(found: Objects) -> Table:
    title = f"{found['entries']} objects, {found['used_bytes']:,} of {found['size_bytes']:,} B ({found['policy']})"
    for tier in found["tiers"]:
        state = "healthy" if tier["available"] and tier["writable"] else "read-only" if tier["available"] else "UNAVAILABLE"
        waits = f", {tier['queued']} writes queued, the oldest for {tier['oldest_queued_s']:g} s" if tier["queued"] else ""
        title += f"\n{tier['name']}: {state}{waits}"
    table = Table(title=Text(title), title_justify="left", box=None, pad_edge=False, header_style="bold")
    table.add_column("namespace")
    table.add_column("type")
    for name in ("objects", "bytes", "quota", "evicted", "purged", "rejected"):
        table.add_column(name, justify="right")
    for name, row in found["namespaces"].items():
        quota = f"{row['quota_bytes']:,}" if row["quota_bytes"] else "-"
        counts = (f"{row['entries']:,}", f"{row['bytes']:,}", quota, f"{row['evictions']:,}", f"{row['purged']:,}", f"{row['rejected']:,}")
        table.add_row(Text(name), Text(row["data_type"]), *counts)
    return table


def _hot(api: Admin, args: argparse.Namespace) -> int:
    found, sent = _call(api, "GET", f"/v1/hot?limit={args.limit}", HotListing)
    text.print_result(args.json, sent, lambda: _hot_table(found))
    return 0


def _hot_table(found: HotListing) -> Table:
    title = f"{found['hot']} hot: at least {found['rate']:g} reads per second across the fleet"
    table = Table(title=Text(title), title_justify="left", box=None, pad_edge=False, header_style="bold")
    for name in ("namespace", "key"):
        table.add_column(name)
    for name in ("a second", "on this agent", "reporting agents", "hot", "cached here"):
        table.add_column(name, justify="right")
    for row in found["objects"]:
        marks = ("yes" if row["hot"] else "", "yes" if row["held"] else "")
        table.add_row(Text(row["namespace"]), Text(row["key"]), f"{row['rate']:g}", f"{row['here']:g}", str(row["agents"]), *marks)
    return table


def _get(api: Admin, args: argparse.Namespace) -> int:
    response, payload = _ask(api, "GET", _object_path(args))
    names = ("Pilotfish-Cache", "Age", "Content-Type", "Pilotfish-Version")
    print(", ".join(f"{name.removeprefix('Pilotfish-').lower()} {response.headers.get(name, '?')}" for name in names), file=sys.stderr)
    sys.stdout.buffer.write(payload + (b"\n" if sys.stdout.isatty() else b""))
    sys.stdout.buffer.flush()
    return 0


def _put(api: Admin, args: argparse.Namespace) -> int:
    value = read_value(args.value)
    _check_namespace(api, args)
    query = urlencode({name: value for name, value in (("ttl", args.ttl), ("tags", args.tags)) if value})
    path = f"{_object_path(args)}{'?' + query if query else ''}"
    return _print_write_result(args, *_call(api, "PUT", path, ObjectWritten, value, {"Content-Type": args.content_type}))


def _delete(api: Admin, args: argparse.Namespace) -> int:
    if _check_namespace(api, args) and _is_missing(api, args):
        warn("objects delete", f"found no object {args.key!r} in {args.namespace!r}")
    return _print_write_result(args, *_call(api, "DELETE", _object_path(args), ObjectWritten))


def _print_write_result(args: argparse.Namespace, found: ObjectWritten, sent: object) -> int:
    if args.json:
        print(json.dumps(sent))
    else:
        print(
            f"{found['version']} in {', '.join(found['stored']) or 'no layer'}"
            + (f"; NOT YET in {found['degraded']}" if "degraded" in found else "")
        )
    return 0


def _check_namespace(api: Admin, args: argparse.Namespace) -> bool:
    """Warn and return False if it is unknown. A namespace needs no declaration, so other agents and the tiers may still have it."""
    try:
        known = _call(api, "GET", "/v1/objects", Objects).value["namespaces"]
    except AdminError:
        return True  # the caller's role may not allow the listing
    is_first = args.command == "put" and not known
    if args.namespace in known or is_first:
        return True
    warn(f"objects {args.command}", with_nearest(f"this agent has not seen the namespace {args.namespace!r}", args.namespace, known))
    return False


def _is_missing(api: Admin, args: argparse.Namespace) -> bool:
    with suppress(AdminError, http_client.ConnectError), agent_request(api.address, "HEAD", _object_path(args)) as response:
        return response.status == 404
    return False


def _purge(api: Admin, args: argparse.Namespace) -> int:
    query = "all=true" if args.all else urlencode({"tag": args.tag})
    is_known = _check_namespace(api, args)
    found, sent = _call(api, "DELETE", f"/v1/objects/{quote(args.namespace, safe='')}?{query}", ObjectsPurged)
    if is_known and args.tag and not found["purged_here"]:
        warn("objects purge", f"no object in this agent's memory has the tag {args.tag!r}")
    if args.json:
        print(json.dumps(sent))
    else:
        print(
            f"purged; {found['purged_here']} were in this agent's memory"
            + (f"; NOT notified: {found['degraded']}" if "degraded" in found else "")
        )
    return 0 if "degraded" not in found else 1


_COMMANDS = {"status": _status, "hot": _hot, "get": _get, "put": _put, "delete": _delete, "purge": _purge}
