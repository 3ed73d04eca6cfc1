"""The `pilotfish` command. Imports only the module of the subcommand being run."""

import gc
import importlib
import io
import os
import sys

from agent.app.registry import FEATURES
from agent.cli.help import EXAMPLES, Parser, overview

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
