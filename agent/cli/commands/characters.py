"""`pilotfish characters`: define the characters that the completions endpoint serves, without a restart."""

import argparse
import json
from pathlib import Path

from agent.cli.messages import fail, plain
from pilotfish import Sidecar, SidecarError
from pilotfish.sync_documents import Persona


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(dest="command", required=True, metavar="COMMAND")

    def command(name: str, summary: str) -> argparse.ArgumentParser:
        added = commands.add_parser(name, help=summary, description=summary)
        added.add_argument("name", help="the persona's name, which clients select as their model")
        added.add_argument("--user", help="this user's own character, which nobody else sees")
        added.add_argument("--api", help="the agent's API: host:port or unix:/path (default: $PILOTFISH_API, then the local agent)")
        return added

    put = command("set", "create or replace a character")
    put.add_argument("--card", type=Path, metavar="FILE", help="a character card: JSON, PNG or CHARX")
    put.add_argument("--prompt", default="", help="the system prompt; it precedes the card's")
    put.add_argument("--model", default="", help="the model to request (default: completions.model)")
    put.add_argument("--remember", choices=("story", "all", "chat"), default="story", help="which chats it recalls (default: story)")
    put.add_argument("--make-room", action="store_true", help="drop old turns from a full context to make room for recalled text")
    put.add_argument(
        "--window-tokens", type=int, default=0, metavar="N", help="the model's context size (default: completions.window_tokens)"
    )
    put.add_argument("--summarize", action="store_true", help="have the model summarize the turns that no longer fit the prompt")
    command("get", "print a character as JSON; exit 1 if there is none")
    command("delete", "delete a character, but not its chats and memories")


def run(args: argparse.Namespace) -> int:
    try:
        with Sidecar(args.api, timeout_s=30.0) as sidecar:
            return _use(sidecar.persona(args.name), args)
    except (SidecarError, OSError, ValueError) as error:
        return fail(f"characters {args.command}", plain(str(error)))


def _use(persona: Persona, args: argparse.Namespace) -> int:
    owner = ... if args.user is None else args.user
    if args.command == "set":
        card = b"" if args.card is None else args.card.read_bytes()
        options = {name: getattr(args, name) for name in ("prompt", "model", "remember", "make_room", "window_tokens", "summarize")}
        persona.set_character(card=card, user=owner, **options)
        return 0
    character = persona.character(user=args.user)
    if character is None:
        raise ValueError(f"there is no character {args.name!r}")
    if args.command == "get":
        print(json.dumps(character))
    else:
        persona.delete_character(user=owner)
    return 0
