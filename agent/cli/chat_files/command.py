"""`pilotfish documents import-chats`."""

import argparse
import json
import sys
from contextlib import suppress
from pathlib import Path
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from msgspec.json import encode

from agent.cli.chat_files.chat import Chat, Target
from agent.cli.chat_files.files import Problem, read_chats
from agent.cli.chat_files.merge import ChatMerger, DeletedChatError, MergeError
from agent.cli.messages import plain
from agent.roleplay.chat.conversations.conversation_model import ALTERNATIVES_MAX
from agent.roleplay.chat.conversations.payloads import PAYLOAD_BYTES_MAX
from pilotfish import Conflict, InvalidRequest, Sidecar, SidecarError


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("paths", nargs="+", type=Path, metavar="PATH", help="SillyTavern chat, ChatGPT export, or a folder or ZIP of them")
    parser.add_argument("--persona", required=True, help="persona that gets the conversations")
    parser.add_argument("--user", required=True, help="ID of the user who owns them")
    parser.add_argument("--timezone", metavar="ZONE", help="zone of times that name none, such as Europe/Paris (default: this machine's)")
    parser.add_argument("--restore", action="store_true", help="also import the chats that have been deleted or emptied here")
    parser.add_argument("--dry-run", action="store_true", help="print each conversation as JSON, and store nothing")


def run(args: argparse.Namespace) -> int:
    """Raises ValueError or SidecarError."""
    if not args.user or "/" in args.user:
        raise ValueError(f"--user: found {args.user!r}, expected an ID without a slash")
    try:
        target = Target(args.persona, args.user, ZoneInfo(args.timezone) if args.timezone else None)
    except ZoneInfoNotFoundError, ValueError:
        raise ValueError(f"--timezone: found {args.timezone!r}, expected a name such as Europe/Paris") from None
    has_failed = False
    with Sidecar(args.api, timeout_s=60.0) as sidecar:
        for path in args.paths:
            for found in read_chats(path, target):
                problem = found if isinstance(found, Problem) else _import(sidecar, found, target, args)
                if problem is not None:
                    has_failed = True
                    print(plain(f"{problem.place}: {problem.detail}"), file=sys.stderr)
        if not args.dry_run:
            _build_search_index(sidecar, target.user)
    return 1 if has_failed else 0


def _build_search_index(sidecar: Sidecar, user: str) -> None:
    """Any search indexes the new messages. This one spares the user's first search the wait."""
    with suppress(SidecarError):
        sidecar.search_messages(user, "imported", limit=1)


def _import(sidecar: Sidecar, chat: Chat, target: Target, args: argparse.Namespace) -> Problem | None:
    name = f"{target.user}/{chat.name}"
    if args.dry_run:
        print(json.dumps({"conversation": name, "metadata": chat.metadata, "messages": chat.messages}))
        return None
    described = f"{name} ({chat.metadata['title']})"
    oversized = _remove_oversized_payloads(chat)
    try:
        imported = ChatMerger(sidecar.persona(target.persona), name, target.user, chat).run(restore=args.restore)
    except DeletedChatError:
        print(plain(f"{described}: skipped, since it has been deleted here; --restore brings it back"), flush=True)
        return None
    except MergeError as error:
        return Problem(described, str(error))
    except (InvalidRequest, Conflict) as error:
        return Problem(described, f"{error}; its earlier batches are imported")
    print(plain(f"{described}: {imported} of {len(chat.messages)} messages and alternatives were new"), flush=True)
    losses = []
    if chat.omitted:
        losses.append(f"left out {chat.omitted} more, since a message keeps only its last {ALTERNATIVES_MAX} alternatives")
    if oversized:
        losses.append(f"kept only the text of {', '.join(oversized)}, since a payload has at most {PAYLOAD_BYTES_MAX} bytes")
    return Problem(described, "; ".join(losses)) if losses else None


def _remove_oversized_payloads(chat: Chat) -> list[str]:
    """Returns the IDs of their messages. One inline image or long tool result must not keep out the rest of a chat."""
    oversized = [message for message in chat.messages if len(encode(message.get("payload"))) > PAYLOAD_BYTES_MAX]
    for message in oversized:
        del message["payload"]
    return [message["id"] for message in oversized]
