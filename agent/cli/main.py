"""The `pilotfish` command. Imports only the module of the subcommand being run."""

import argparse
import gc
import importlib
import sys

from agent.app.registry import FEATURES

COMMANDS = {
    "agent": ("agent.cli.commands.agent", "run an agent"),
    "check": ("agent.cli.commands.check", "check a configuration; exit 2 with every error"),
    "up": ("agent.cli.commands.up", "run the demo, or a local fleet with --fleet"),
    "demo": ("agent.cli.commands.demo", "run a demo application, an agent and traffic"),
    "status": ("agent.cli.commands.status", "show a running agent's status"),
    "why": ("agent.cli.commands.why", "explain the response to a URL"),
    **{name: command for spec in FEATURES for name, command in spec.commands.items()},
    "doctor": ("agent.cli.commands.doctor", "diagnose an agent and write a support bundle"),
    "monitoring": ("agent.cli.commands.monitoring", "generate Prometheus rules, Grafana dashboards and the runbook"),
    "cache-sim": ("agent.cli.commands.simulate.cache", "replay a key trace through the eviction policies"),
    "simulate": ("agent.cli.commands.simulate.command", "run protocols in simulated time"),
    "maelstrom": ("agent.cli.commands.maelstrom", "a node for Maelstrom, and a runner that tests such nodes"),
    "plugin": ("agent.cli.commands.plugin", "create or list plugins"),
    "config": ("agent.cli.commands.config", "print the JSON schema or the reference"),
}


def main(argv: list[str] | None = None) -> int:
    """Exit codes: 0 done, 1 failed, 2 wrong use or configuration."""
    words = sys.argv[1:] if argv is None else argv
    if not words or words[0] in ("-h", "--help", "help"):
        print("usage: pilotfish COMMAND [options]\n")
        for name, (_, summary) in COMMANDS.items():
            print(f"  {name:<13}{summary}")
        print(f"  {'version':<13}print the version")
        return 0 if words else 2
    if words[0] in ("version", "--version"):
        from agent.runtime.build import describe

        print(describe())
        return 0
    known = COMMANDS.get(words[0])
    if known is None:
        print(f"pilotfish: found command {words[0]!r}, expected one of {', '.join([*COMMANDS, 'version'])}", file=sys.stderr)
        return 2
    if words[0] == "agent":
        gc.disable()  # until the agent is ready: an eighth of the time to get there went into looking for garbage
    module = importlib.import_module(known[0])
    parser = argparse.ArgumentParser(prog=f"pilotfish {words[0]}", description=known[1])
    module.add_arguments(parser)
    try:
        return int(module.run(parser.parse_args(words[1:])))
    except KeyboardInterrupt:
        return 130
    except BrokenPipeError:
        return 1


if __name__ == "__main__":
    sys.exit(main())
