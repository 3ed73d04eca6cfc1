"""`--help` output: commands grouped by task, examples and option defaults."""

import argparse
from collections.abc import Mapping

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
        "node-plugin": "--conf-dir /etc/cni/net.d",
        "pod": "await --timeout 30s",
    },
    "Size your system": {
        "simulate": "scaling requests.csv",
        "cache-sim": "keys.txt --size 1000,10000",
    },
}
EXAMPLES = {name: f"pilotfish {name} {arguments}" for group in GROUPS.values() for name, arguments in group.items()}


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
