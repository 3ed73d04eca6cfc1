"""`pilotfish why --reply`: show the IDs of what a stored reply's prompt had."""

import json

from agent.cli.messages import fail, plain
from agent.roleplay.chat.personas.model import TOLD
from pilotfish import Sidecar, SidecarError


def show(api: str | None, persona: str, conversation: str, reply: str, *, as_json: bool) -> int:
    try:
        with Sidecar(api, timeout_s=30.0) as sidecar:
            message = sidecar.persona(persona).message(conversation, reply)
    except (SidecarError, OSError, ValueError) as error:
        return fail("why", plain(str(error)))
    if message is None:
        return fail("why", plain(f"the conversation {conversation!r} of {persona!r} has no message {reply!r}"))
    told = message.metadata.get(TOLD)
    told = told if isinstance(told, dict) else {}
    if as_json:
        print(json.dumps(told, indent=2))
    elif not told:
        print("no sources are recorded: the prompt had nothing from storage, or the application has built it")
    else:
        print("\n".join(map(plain, _lines(told))))
    return 0


def _lines(told: dict[str, object]) -> list[str]:
    lines = []
    for kind, sources in told.items():
        by_label = {f"{kind} from {chat}": ids for chat, ids in sources.items()} if isinstance(sources, dict) else {kind: sources}
        separator = " to " if kind == "turns" else ", "
        lines += [f"{label}: {separator.join(map(str, ids)) if isinstance(ids, list) else ids}" for label, ids in by_label.items()]
    return lines
