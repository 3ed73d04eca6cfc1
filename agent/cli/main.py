"""The `pilotfish` command and its help. Imports only the module of the subcommand being run."""

import argparse
import gc
import importlib
import io
import os
import sys
from collections.abc import Mapping

from agent.app.registry import FEATURES

DESCRIPTION = """\
Pilotfish is a sidecar for real-time AI role-play platforms. An agent beside each pod caches,
routes and circuit-breaks traffic, gossips, takes part in consensus, reports to a coordinator,
and keeps characters' state and memory across regions."""

# Task -> command -> example arguments. A command that is missing here is listed under "Other".
GROUPS = {
    "Everyday commands": {
        "up": "--fleet",
        "agent": "--config pilotfish.yaml",
        "check": "pilotfish.yaml",
        "status": "--once",
        "why": "http://app/personas/zoe",
        "doctor": "--bundle support.tar.gz",
        "purge": "--tag item-7",
        "documents": "get personas zoe",
    },
    "Run and extend": {
        "demo": "--for 30s",
        "coordinator": "--config config/coordinator.yaml",
        "config": "schema",
        "plugin": "new rate-card",
    },
    "Monitor": {
        "insights": "--json",
        "analyze": "anomalies latency.csv",
        "monitoring": "dashboards --out grafana/",
        "audit": "show --limit 50",
    },
    "Operate a fleet": {
        "fleet": "agents",
        "cluster": "members",
        "consensus": "status",
        "cells": "move user_7 --to eu",
        "network": "--json",
        "rollout": "start web web-v2 --steps 10%,50%,100%",
        "scaling": "set web max_replicas=20",
        "shards": "show rooms",
    },
    "Manage data": {
        "objects": "put personas zoe @zoe.json --ttl 5m",
        "characters": "get mira",
        "kv": "put config/colour blue",
        "database": "status --config pilotfish.yaml",
        "redis": "check --nodes 127.0.0.1:6379",
        "backup": "save state.backup",
        "wal": "verify /var/lib/pilotfish/main/wal",
    },
    "Deploy on Kubernetes": {
        "injector": "--patch deployment.yaml",
        "callers": "--namespace shop --strict",
        "certificate": "--namespace pilotfish",
        "dependents": "--injector pilotfish-injector.pilotfish.svc",
        "node-plugin": "--conf-dir /etc/cni/net.d",
        "pod": "await --timeout 30s",
    },
    "Size your system": {
        "simulate": "scaling requests.csv",
        "cache-sim": "keys.txt --size 1000,10000",
    },
}
EXAMPLES = {name: f"pilotfish {name} {arguments}" for group in GROUPS.values() for name, arguments in group.items()}
COMMANDS = {
    "agent": ("agent.cli.commands.agent", "run an agent"),
    "check": ("agent.cli.commands.check", "validate a configuration (exit 2 if it is invalid), or check a Kubernetes cluster"),
    "up": ("agent.tools.commands.up", "run the demo, or a local fleet with --fleet"),
    "demo": ("agent.tools.commands.demo", "run a demo application, an agent and traffic"),
    "status": ("agent.cli.commands.status", "show a running agent's status"),
    "why": ("agent.cli.commands.why", "explain the response to a URL"),
    "purge": ("agent.cli.commands.purge", "remove cached responses by URL, prefix, host, tag or service"),
    **{name: command for spec in FEATURES for name, command in spec.commands.items()},
    "doctor": ("agent.cli.commands.doctor", "diagnose an agent and write a support bundle"),
    "monitoring": ("agent.cli.commands.monitoring", "generate Prometheus rules, Grafana dashboards and the runbook"),
    "cache-sim": ("agent.tools.commands.simulate.cache", "replay a key trace through the eviction policies"),
    "simulate": ("agent.tools.commands.simulate.scaling", "replay a traffic trace through autoscaling or the forecast"),
    "plugin": ("agent.cli.commands.plugin", "create or list plugins"),
    "config": ("agent.cli.commands.config", "print the JSON schema or the reference"),
}


def overview(summaries: Mapping[str, str]) -> str:
    """The top-level help for the given commands."""
    lines = ["usage: pilotfish COMMAND [options]", "", DESCRIPTION]
    for title in (*GROUPS, "Other"):
        names = GROUPS.get(title) or [name for name in summaries if name not in EXAMPLES]
        lines += ["", f"{title}:", *(f"  {name:<12} {summaries[name]}" for name in names if name in summaries)]
    return "\n".join([*lines, "", "Run `pilotfish COMMAND --help` for options and an example."])


class Formatter(argparse.RawDescriptionHelpFormatter):
    """Appends an option's default, unless it is empty or the help text already states it."""

    def _get_help_string(self, action: argparse.Action) -> str:
        text, default = action.help or "", action.default
        has_default = bool(default) and default != argparse.SUPPRESS
        if not has_default or action.nargs == 0 or "default" in text:
            return text
        shown = ",".join(map(str, default)) if isinstance(default, (list, tuple)) else str(default)
        return f"{text} (default: {shown.replace('%', '%%')})"


class Parser(argparse.ArgumentParser):
    """Uses `Formatter`. Subcommands inherit their parent's class but not its formatter, hence the subclass."""

    def format_help(self) -> str:
        self.formatter_class = Formatter
        return super().format_help()


def build_parser(name: str) -> Parser:
    """Import one command's module and build its parser."""
    module, summary = COMMANDS[name]
    example = f"example:\n  {EXAMPLES[name]}" if name in EXAMPLES else None
    parser = Parser(prog=f"pilotfish {name}", description=summary, epilog=example)
    importlib.import_module(module).add_arguments(parser)
    return parser


def main(argv: list[str] | None = None) -> int:
    """Exit codes: 0 success, 1 failure, 2 usage or configuration error."""
    try:
        try:
            return _run(sys.argv[1:] if argv is None else argv)
        finally:
            if sys.stdout is not None:
                sys.stdout.flush()
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        # The reader, such as `head`, has left. Python would fail again when it flushes at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1


def _run(words: list[str]) -> int:
    if len(words) > 1 and words[0] == "help" and words[1] in COMMANDS:
        words = [*words[1:], "--help"]
    if not words or words[0] in ("-h", "--help", "help"):
        print(overview({name: summary for name, (_, summary) in COMMANDS.items()} | {"version": "print the version"}))
        return 0 if words else 2
    if words[0] in ("version", "--version"):
        from agent.framework.build import describe, native_parts

        parts = native_parts()
        print(f"{describe()}, native {', '.join(parts)}" if parts else describe())
        return 0
    known = COMMANDS.get(words[0])
    if known is None:
        from difflib import get_close_matches

        print(f"pilotfish: found command {words[0]!r}, expected one of {', '.join([*COMMANDS, 'version'])}", file=sys.stderr)
        for name in get_close_matches(words[0], COMMANDS, 1):
            print(f"Did you mean `pilotfish {name}`?", file=sys.stderr)
        return 2
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors in ("strict", "surrogateescape"):
        sys.stdout.reconfigure(errors="backslashreplace")  # names in the user's data may be outside the terminal's encoding
    from agent.runtime.deferred_roots import deferred_roots

    gc.disable()  # garbage collection takes an eighth of startup time
    with deferred_roots():
        module = importlib.import_module(known[0])
    if words[0] != "agent":  # which enables it once it is ready
        gc.enable()
    parser = build_parser(words[0])
    return int(module.run(parser.parse_args(words[1:])))


if __name__ == "__main__":
    sys.exit(main())
