"""``pilotfish coordinator``: run a replica of the coordinator until a signal ends it."""

import argparse
import hashlib
import os
import secrets
import sys
from pathlib import Path

from agent.app.settings import ConfigError, add_config, load_and_warn
from agent.cli.commands import agent as agent_command
from agent.cli.messages import fail


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_config(parser)
    parser.add_argument("--new-token", action="store_true", help="print a new token and its `coordinator.tokens` entry, then exit")


def run(args: argparse.Namespace) -> int:
    if args.new_token:
        token = secrets.token_urlsafe(32)
        print(f"token:  {token}\nsha256: {hashlib.sha256(token.encode()).hexdigest()}")
        return 0
    if args.config is None:
        return fail("coordinator", "--config FILE is required", 2)
    try:
        settings = load_and_warn(Path(args.config), os.environ)
    except ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    if settings.coordinator is None:
        print(f"{args.config}: coordinator: found none, expected a section (config/coordinator.yaml is an example)", file=sys.stderr)
        return 2
    return agent_command.serve(Path(args.config), settings)
