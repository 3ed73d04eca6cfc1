"""`pilotfish objects`: inspect and change the object cache through the application API."""

import argparse
import json
import os
import sys
from collections.abc import Mapping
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
from agent.cli.messages import fail, plain, warn, with_nearest
from agent.cli.responses import Response
from agent.cli.subcommands import Subcommands
from agent.runtime.api.errors import ErrorBody
from pilotfish.address import find_api


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = Subcommands(parser, "status|hot|get|put|delete|purge")
    commands.common.add_argument(
        "--api", help="agent's API, host:port or unix:/path (default: $PILOTFISH_API, a socket in /run/pilotfish, then 127.0.0.1:15030)"
    )
    commands.common.add_argument("--json", action="store_true", help="print JSON")
    commands.add("status", _status, "show memory use by namespace, and tier health")
    hot = commands.add("hot", _hot, "list the most requested objects in the fleet")
    hot.add_argument("--limit", type=int, default=20, help="maximum number of objects")
    get = commands.add("get", _get, "write an object to standard output and its metadata to standard error")
    put = commands.add("put", _put, "store an object")
    delete = commands.add("delete", _delete, "delete an object from every tier")
    for each in (get, put, delete):
        each.add_argument("namespace", help="namespace name")
        each.add_argument("key", help="object key")
    put.add_argument("value", help="literal text, @FILE, or - for standard input")
    put.add_argument("--ttl", help="time to live, such as 10s or 5m (default: the namespace's)")
    put.add_argument("--tags", help="comma-separated tags")
    put.add_argument(
        "--content-type", default="application/octet-stream", help="media type, such as application/json or application/msgpack"
    )
    purge = commands.add("purge", _purge, "purge a tag or a namespace from every tier and agent")
    purge.add_argument("namespace", help="namespace name")
    selector = purge.add_mutually_exclusive_group(required=True)
    selector.add_argument("--tag", help="purge objects with this tag")
    selector.add_argument("--all", action="store_true", help="purge the whole namespace")


def run(args: argparse.Namespace) -> int:
    try:
        return args.handler(Admin(str(find_api(args.api))), args) or 0
    except (AdminError, OSError, ValueError) as error:
        return fail(f"objects {args.command}", plain(str(error)))


def _ask(api: Admin, method: str, path: str, body: bytes | None = None, headers: Mapping[str, str] = {}) -> tuple[HTTPResponse, bytes]:
    """Return the response and its body. Raises AdminError for an error status."""
    try:
        with agent_request(api.address, method, path, body, headers) as response:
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


def _call[T](api: Admin, method: str, path: str, kind: type[T], body: bytes | None = None, headers: Mapping[str, str] = {}) -> Response[T]:
    _, payload = _ask(api, method, path, body, headers)
    return api.read(path, payload, kind)


def _object_path(args: argparse.Namespace) -> str:
    return f"/v1/objects/{quote(args.namespace, safe='')}/{quote(os.fsencode(args.key), safe='')}"


def _status(api: Admin, args: argparse.Namespace) -> None:
    found, sent = _call(api, "GET", "/v1/objects", Objects)
    text.print_result(args.json, sent, lambda: _table(found))


def _titled_table(title: str, left: tuple[str, ...], right: tuple[str, ...]) -> Table:
    table = Table(*left, title=Text(title), title_justify="left", box=None, pad_edge=False, header_style="bold")
    for name in right:
        table.add_column(name, justify="right")
    return table


def _table(found: Objects) -> Table:
    title = f"{found['entries']} objects, {found['used_bytes']:,} of {found['size_bytes']:,} B ({found['policy']})"
    for tier in found["tiers"]:
        state = "healthy" if tier["available"] and tier["writable"] else "read-only" if tier["available"] else "UNAVAILABLE"
        waits = f", {tier['queued']} writes queued, the oldest for {tier['oldest_queued_s']:g} s" if tier["queued"] else ""
        title += f"\n{tier['name']}: {state}{waits}"
    table = _titled_table(title, ("namespace", "type"), ("objects", "bytes", "quota", "evicted", "purged", "rejected"))
    for name, row in found["namespaces"].items():
        quota = f"{row['quota_bytes']:,}" if row["quota_bytes"] else "-"
        counts = (f"{row['entries']:,}", f"{row['bytes']:,}", quota, f"{row['evictions']:,}", f"{row['purged']:,}", f"{row['rejected']:,}")
        table.add_row(Text(name), Text(row["data_type"]), *counts)
    return table


def _hot(api: Admin, args: argparse.Namespace) -> None:
    found, sent = _call(api, "GET", f"/v1/hot?limit={args.limit}", HotListing)
    text.print_result(args.json, sent, lambda: _hot_table(found))


def _hot_table(found: HotListing) -> Table:
    title = f"{found['hot']} hot: at least {found['rate']:g} reads per second across the fleet"
    table = _titled_table(title, ("namespace", "key"), ("a second", "on this agent", "reporting agents", "hot", "cached here"))
    for row in found["objects"]:
        marks = ("yes" if row["hot"] else "", "yes" if row["held"] else "")
        table.add_row(Text(row["namespace"]), Text(row["key"]), f"{row['rate']:g}", f"{row['here']:g}", str(row["agents"]), *marks)
    return table


def _get(api: Admin, args: argparse.Namespace) -> None:
    response, payload = _ask(api, "GET", _object_path(args))
    names = ("Pilotfish-Cache", "Age", "Content-Type", "Pilotfish-Version")
    print(", ".join(f"{name.removeprefix('Pilotfish-').lower()} {response.headers.get(name, '?')}" for name in names), file=sys.stderr)
    sys.stdout.buffer.write(payload + (b"\n" if sys.stdout.isatty() else b""))
    sys.stdout.buffer.flush()


def _put(api: Admin, args: argparse.Namespace) -> None:
    value = read_value(args.value)
    _check_namespace(api, args)
    query = urlencode({name: value for name, value in (("ttl", args.ttl), ("tags", args.tags)) if value})
    path = f"{_object_path(args)}{'?' + query if query else ''}"
    _print_write_result(args, *_call(api, "PUT", path, ObjectWritten, value, {"Content-Type": args.content_type}))


def _delete(api: Admin, args: argparse.Namespace) -> None:
    if _check_namespace(api, args) and _is_missing(api, args):
        warn("objects delete", f"found no object {args.key!r} in {args.namespace!r}")
    _print_write_result(args, *_call(api, "DELETE", _object_path(args), ObjectWritten))


def _print_write_result(args: argparse.Namespace, found: ObjectWritten, sent: object) -> None:
    line = f"{found['version']} in {', '.join(found['stored']) or 'no layer'}"
    if "degraded" in found:
        line += f"; NOT YET in {found['degraded']}"
    print(json.dumps(sent) if args.json else line)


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
    line = f"purged; {found['purged_here']} were in this agent's memory"
    if "degraded" in found:
        line += f"; NOT notified: {found['degraded']}"
    print(json.dumps(sent) if args.json else line)
    return 0 if "degraded" not in found else 1
