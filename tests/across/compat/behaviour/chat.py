"""The scenario in which a chat client changes its transcript in each of the ordinary ways."""

import json
from collections.abc import Callable
from pathlib import Path

import httpx

from tests.across.compat.behaviour.application import Application, application
from tests.across.compat.builds import Build

Transcript = list[dict[str, str]]
TURNS = (
    ("I walk down to the harbour before sunrise.", "Gulls circle above the empty fish market."),
    ("I ask the ferryman what a crossing costs.", "He wants three coins, and he wants them now."),
    ("Please keep your replies short from here on.", "Very well, the replies will be short."),
    ("I pay him and step into the little boat.", "The boat rocks, and cold water soaks your boots."),
)
LATER_TURNS = (
    ("I look back at the lights of the town.", "They fade one by one into the morning fog."),
    ("I ask him how long the crossing takes.", "An hour, he says, if the tide stays kind."),
)
EDITED = {"role": "user", "content": "I offer the ferryman my ring instead of money."}
CHANGES: dict[str, Callable[[Transcript], Transcript]] = {
    "continue": lambda transcript: transcript,
    "regenerate": lambda transcript: transcript[:-1],
    "edit the last question": lambda transcript: [*transcript[:-2], EDITED],
    "edit an earlier question": lambda transcript: [*transcript[:2], EDITED, *transcript[3:]],
    "omit a turn": lambda transcript: transcript[:4] + transcript[6:],
    "trim the start": lambda transcript: transcript[2:],
}


def change_transcripts(release: Path, build: Build) -> dict[str, str]:
    observations = {}
    with application(release, build) as app:
        for number, (name, change) in enumerate(CHANGES.items()):
            for chat in ("ferry", ""):
                seen = _play(app, f"user{number}{chat}", chat, change)
                kind = "named chat" if chat else "unnamed chat"
                observations |= {f"{name}, {kind}: {aspect}": text for aspect, text in seen.items()}
    return observations


def _play(app: Application, user: str, chat: str, change: Callable[[Transcript], Transcript]) -> dict[str, str]:
    outcomes = []
    with httpx.Client(base_url=f"http://{app.api}/v1", timeout=60, trust_env=False) as client:

        def answered(transcript: Transcript, reply: str) -> Transcript:
            app.model.replies.append(reply)
            body = {"model": "mira", "user": user, "messages": transcript}
            response = client.post("/chat/completions", json=body, headers={"Pilotfish-Chat": chat} if chat else {})
            outcomes.append(f"{response.status_code} {response.headers.get('Pilotfish-Stored')}")
            return [*transcript, {"role": "assistant", "content": reply}]

        transcript: Transcript = []
        for question, reply in TURNS:
            transcript = answered([*transcript, {"role": "user", "content": question}], reply)
        transcript = change(transcript)
        if transcript[-1]["role"] == "user":
            transcript = answered(transcript, "He nods slowly, and pushes off from the pier.")
        for question, reply in LATER_TURNS:
            transcript = answered([*transcript, {"role": "user", "content": question}], reply)
    return {
        "responses": ", ".join(outcomes),
        "model request": json.dumps(app.model.request["messages"]),
        "history": app.run(HISTORY, user).stdout.strip(),
        "export": app.exported_texts(user),
    }


HISTORY = """
import sys
from pilotfish import Sidecar
with Sidecar(timeout_s=60) as sidecar:
    mira = sidecar.persona("mira")
    print(sorted([message.content for message in mira.history(chat.id)] for chat in mira.conversations(user=sys.argv[1])))
"""
