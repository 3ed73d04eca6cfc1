"""Declares a command's subcommands, with the options that they share."""

import argparse
from collections.abc import Callable, Sequence


class Subcommands:
    """Declares subcommands that have the options of `common`, which must be added first.

    After parsing, `args.command` names the chosen one. `args.handler` runs it, and returns the exit code, or None for success.
    """

    def __init__(self, parser: argparse.ArgumentParser, metavar: str) -> None:
        self.common = argparse.ArgumentParser(add_help=False)
        self.subparsers = parser.add_subparsers(dest="command", required=True, metavar=metavar)

    def add(self, name: str, handler: Callable[..., int | None], summary: str, aliases: Sequence[str] = ()) -> argparse.ArgumentParser:
        added = self.subparsers.add_parser(name, aliases=aliases, parents=[self.common], help=summary)
        added.set_defaults(handler=handler)
        return added
