"""Fills a real model's context from a real SillyTavern: `python -m loadtest.completions.full_context PACKAGE ADDRESS MODEL`.

The model's server has a context of 1,024 tokens. SillyTavern uses strict post-processing, a closing instruction and a note at a depth,
trims replies to whole sentences, and drops old turns until the context is just full.
"""

import argparse
import json
import tempfile
from pathlib import Path

from loadtest.completions.sillytavern import START_S, Page, sillytavern
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.process.browser import Browser
from tests.harness.wait import wait_until

CONTEXT_TOKENS = 960
"""SillyTavern counts fewer tokens than the server does. At 1,024, its own prompt can overflow."""
REPLY_TOKENS = 40
TURNS = 10
GENERATION_S = 300.0
CARD = {"ch_name": "Mira", "description": "Mira keeps an inn.", "first_mes": "Welcome to the inn, traveller."}
INSTRUCTION = "Write two paragraphs, and never speak for the traveller."
NOTE = "[It is raining outside, and the fire is low.]"
ROAD = "The caravan follows the river road, and the guards watch the hills for smoke and for riders from the north."


def apply_preset(page: Page) -> None:
    page.run(
        "await fetch('/api/characters/create', "
        f"{{ method: 'POST', headers: app.getRequestHeaders(), body: JSON.stringify({json.dumps(CARD)}) }}); await app.getCharacters()"
    )
    page.run("await app.selectCharacterById(app.characters.findIndex(one => one.name === 'Mira'))")
    page.wait("app.chat.length === 1")
    settings = {"custom_prompt_post_processing": "strict", "openai_max_context": CONTEXT_TOKENS, "openai_max_tokens": REPLY_TOKENS}
    page.run(f"Object.assign(app.chatCompletionSettings, {json.dumps(settings)}); app.powerUserSettings.trim_sentences = true")
    page.run(f"app.chatCompletionSettings.prompts.find(one => one.identifier === 'jailbreak').content = {INSTRUCTION!r}")
    page.run(f"await app.executeSlashCommandsWithOptions({f'/inject id=note position=chat depth=2 {NOTE}'!r})")


def say(page: Page, text: str) -> None:
    length = page.run("return app.chat.length")

    def has_sent() -> bool:
        """SillyTavern ignores the button while it saves the previous turn."""
        if page.run("return app.chat.length") == length and not page.run("return document.body.dataset.generating"):
            page.fill("#send_textarea", text)
            page.click("#send_but")
        return bool(page.run("return app.chat.length") > length)

    wait_until(has_sent, f"{text!r} to be sent", GENERATION_S, 3.0)
    has_reply = f"return app.chat.length === {length + 2} && !document.body.dataset.generating"
    wait_until(lambda: page.run(has_reply), f"the reply to {text!r}", GENERATION_S, 0.3)


def hold_chat(page: Page, sidecar: Sidecar) -> None:
    texts = [
        "My sister is called Liv.",
        *(f"On day {day} I ask about the road. {ROAD} {ROAD}" for day in range(TURNS)),
        "Who is my sister?",
    ]
    for text in texts:
        say(page, text)
    mira = sidecar.persona("mira")
    (chat,) = mira.conversations(user="ann")
    stored = mira.history(chat.id)
    assert [message.content for message in stored if message.author == "ann"] == texts, stored
    shown = page.run("return app.chat.map(one => one.mes)")
    trimmed = sum(message.content.strip() != text for message, text in zip(stored, shown, strict=True))
    print(f"All {len(texts)} messages are stored in one chat, without the instruction or the note. SillyTavern trimmed {trimmed} replies.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("package", type=Path)
    parser.add_argument("address", help="of the model's server, such as 127.0.0.1:8080")
    parser.add_argument("model")
    parser.add_argument("--make-room", action="store_true")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        personas = {"mira": {"make_room": args.make_room}}
        settings = {
            "api": {"listen": "127.0.0.1:0", "timeout": "60s"},
            "documents": {"data": f"{folder}/data"},
            "services": {"llm": {"hosts": ["llm"], "endpoints": [args.address], "model_api": {}}},
            "completions": {"upstream": "http://llm/v1", "model": args.model, "default_user": "ann", "personas": personas},
        }
        with (
            sillytavern(args.package, Path(folder, "client")) as url,
            AgentProcess(settings) as agent,
            Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar,
            Browser() as browser,
        ):
            browser.open(url)
            wait_until(lambda: browser.evaluate("Boolean(document.querySelector('.welcomePanel'))"), "the page to load", START_S, 0.5)
            page = Page(browser)
            page.connect(agent.addresses["api"][0], "unused")
            apply_preset(page)
            hold_chat(page, sidecar)
            calls = agent.metric("pilotfish_endpoint_requests_total", service="llm", endpoint=args.address)
            print(f"The model was called {calls:.0f} times.")


if __name__ == "__main__":
    main()
