"""The ``pilotfish`` command. Each subcommand's module is imported when it is called, so that an agent loads only its own."""

import argparse
import gc
import importlib
import sys

from agent.app.registry import FEATURES

COMMANDS = {
    "agent": ("agent.cli.commands.agent", "run an agent"),
    "check": ("agent.cli.commands.check", "check a configuration; exit 2 with every error"),
    "up": ("agent.cli.commands.up", "the demo; with --fleet a whole fleet on this machine"),
    "demo": ("agent.cli.commands.demo", "an application, an agent in front of it, and traffic"),
    "status": ("agent.cli.commands.status", "what a running agent does"),
    "why": ("agent.cli.commands.why", "why an URL is answered as it is"),
    **{name: command for spec in FEATURES for name, command in spec.commands.items()},
    "doctor": ("agent.cli.commands.doctor", "what is wrong with an agent, and a bundle for whoever helps"),
    "monitoring": ("agent.cli.commands.monitoring", "Prometheus' rules, Grafana's dashboards and the runbook for this version"),
    "cache-sim": ("agent.cli.commands.simulate.cache", "replay a key trace through the eviction policies"),
    "simulate": ("agent.cli.commands.simulate.command", "protocols in simulated time: membership of many members in one process"),
    "maelstrom": ("agent.cli.commands.maelstrom", "a node for Maelstrom, and a runner that tests such nodes"),
    "plugin": ("agent.cli.commands.plugin", "make a plugin, or list those there are"),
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
