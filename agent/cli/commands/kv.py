"""`pilotfish kv`: read and change the replicated key-value store."""

import argparse
import os
import sys

from agent.cli.argument_types import duration, read_value
from agent.cli.messages import fail, plain, warn
from agent.cli.subcommands import Subcommands
from pilotfish import Sidecar, SidecarError
from pilotfish.sync_kv import Kv


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = Subcommands(parser, "COMMAND")
    commands.common.add_argument("--api", help="the agent's API: host:port or unix:/path (default: $PILOTFISH_API, then the local agent)")
    scopes = ("local", "global")
    commands.common.add_argument("--scope", choices=scopes, default="local", help="this region's keys, or those of all regions")
    get = commands.add("get", _get, "write a key's value to standard output; exit 1 if it does not exist")
    put = commands.add("put", _put, "set a key")
    delete = commands.add("delete", _delete, "delete a key; exit 1 if it did not exist")
    for each in (get, put, delete):
        each.add_argument("key", help="the key")
    put.add_argument("value", help="literal text, @FILE, or - for standard input")
    put.add_argument("--ttl", type=duration, help="delete the key after this long, such as 30s")
    put.add_argument("--if-absent", action="store_true", help="fail if the key exists")
    listing = commands.add("list", _list, "print the keys that start with a prefix")
    listing.add_argument("prefix", nargs="?", default="", help="by default, all keys")


def run(args: argparse.Namespace) -> int:
    try:
        with Sidecar(args.api, scope=args.scope) as sidecar:
            return args.handler(sidecar.kv, args) or 0
    except (SidecarError, OSError, ValueError) as error:
        return fail(f"kv {args.command}", plain(str(error)))


def _get(kv: Kv, args: argparse.Namespace) -> None:
    item = kv.get(os.fsencode(args.key))
    if item is None:
        raise ValueError(f"no key {args.key}")
    sys.stdout.buffer.write(item.value + (b"\n" if sys.stdout.isatty() else b""))
    sys.stdout.buffer.flush()


def _put(kv: Kv, args: argparse.Namespace) -> None:
    written = kv.put(os.fsencode(args.key), read_value(args.value), ttl_s=args.ttl, if_absent=args.if_absent)
    print(f"version {written.version}, revision {written.revision}")


def _delete(kv: Kv, args: argparse.Namespace) -> None:
    if not kv.delete(os.fsencode(args.key)):
        raise ValueError(f"no key {args.key}")


def _list(kv: Kv, args: argparse.Namespace) -> None:
    is_empty = True
    for item in kv.scan(os.fsencode(args.prefix), keys_only=True):
        print(plain(item.key.decode(errors="backslashreplace")))
        is_empty = False
    if is_empty and args.prefix:
        warn("kv list", f"no key starts with {args.prefix!r}")
