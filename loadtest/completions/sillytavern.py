"""Holds a chat in a real SillyTavern: `python -m loadtest.completions.sillytavern node_modules/sillytavern`.

It needs `npm install sillytavern` and Chromium. SillyTavern gets a new data folder, with its extensions and downloads switched off.
"""

import argparse
import json
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from socket import create_connection
from typing import Any

from loadtest.harness.processes import free_port
from tests.harness.completions import ScriptedModel
from tests.harness.documents.regions import DocumentRegions
from tests.harness.process.browser import Browser
from tests.harness.wait import wait_until

START_S = 400.0
OFFLINE = {
    "browserLaunch": {"enabled": False},
    "whitelistDockerHosts": False,
    "extensions": {"enabled": False, "autoUpdate": False, "models": {"autoDownload": False}},
    "enableDownloadableTokenizers": False,
    "enableServerPluginsAutoUpdate": False,
}


@contextmanager
def sillytavern(package: Path, folder: Path) -> Iterator[str]:
    settings = json.loads((package / "default/content/settings.json").read_text(encoding="utf-8"))
    settings |= {"firstRun": False, "main_api": "openai"}
    settings["oai_settings"] |= {"chat_completion_source": "custom", "custom_model": "mira"}
    (folder / "default-user").mkdir(parents=True)
    (folder / "default-user/settings.json").write_text(json.dumps(settings))
    port = free_port()
    (folder / "config.yaml").write_text(json.dumps({**OFFLINE, "port": port, "dataRoot": str(folder)}))
    command = ["node", "server.js", "--configPath", str(folder / "config.yaml")]
    with subprocess.Popen(command, cwd=package, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: create_connection(("127.0.0.1", port)), "SillyTavern to start", START_S, 1.0).close()
            yield f"http://127.0.0.1:{port}"
        finally:
            process.terminate()


class Page:
    def __init__(self, browser: Browser, model: ScriptedModel | None = None) -> None:
        self._browser = browser
        self._model = model

    def run(self, script: str) -> Any:
        return self._browser.evaluate(f"(async () => {{ const app = SillyTavern.getContext(); {script} }})()")

    def wait(self, condition: str) -> None:
        wait_until(lambda: self.run(f"return Boolean({condition})"), condition, START_S, 0.2)

    def fill(self, selector: str, text: str) -> None:
        self.run(f"$({selector!r}).val({json.dumps(text)})[0].dispatchEvent(new Event('input', {{ bubbles: true }}))")

    def click(self, selector: str) -> None:
        self.run(f"$({selector!r})[0].click()")

    def connect(self, address: str, key: str, persona: str = "mira") -> None:
        self.fill("#custom_api_url_text", f"http://{address}/v1")
        self.fill("#api_key_custom", key)
        self.click("#api_button_openai")
        self.wait(f"app.onlineStatus !== 'no_connection' && $('#model_custom_select option[value={persona}]').length")

    def open_chat(self, model: str) -> None:
        self.fill("#custom_model_id", model)
        self.run("await app.executeSlashCommandsWithOptions('/newchat')")
        self.wait("app.chat.length === 1")

    def generate(self, button: str) -> None:
        assert self._model is not None
        reply = f"Reply {self._model.calls + 1}."
        self.wait("!document.body.dataset.generating")
        self.run("await app.saveChat()")  # it ignores the button while it saves
        self.click(button)
        self.wait(f"app.chat.at(-1).mes.includes({reply!r}) && !document.body.dataset.generating && !document.body.dataset.swiping")

    def say(self, text: str) -> None:
        self.fill("#send_textarea", text)
        self.generate("#send_but")

    def edit(self, number: int, text: str) -> None:
        self.click(f".mes[mesid={number}] .mes_edit")
        self.wait("$('#curEditTextarea').length")
        self.fill("#curEditTextarea", text)
        self.click(f".mes[mesid={number}] .mes_edit_done")
        self.wait("!$('#curEditTextarea').length")


def hold_chat(page: Page, model: ScriptedModel, regions: DocumentRegions) -> None:
    key = regions.client("eu").user_token("ann", conversations={"mira": "write"}, api_key=True, ttl_s=86_400)
    home, away = (regions.client(name).persona("mira") for name in ("eu", "us"))
    page.connect(regions.agents["eu"].addresses["rooms"][0], key)
    page.run("await app.selectCharacterById(0)")
    page.say("Good evening!")
    page.generate(".last_mes .swipe_right")
    page.say("My sister is called Eva.")
    page.edit(3, "My sister is called Liv.")
    page.generate("#option_regenerate")
    page.generate("#option_continue")
    page.say("Thank you.")
    (chat,) = home.conversations(user="ann")
    stored = home.history(chat.id)
    assert [message.content.split() for message in stored] == [text.split() for text in page.run("return app.chat.map(one => one.mes)")]
    assert [len(message.alternatives) for message in stored] == [0, 0, 2, 2, 2, 0, 0], stored

    wait_until(lambda: away.history(chat.id) == stored, "the chat to reach the other region")
    regions.agents["eu"].stop()
    page.connect(regions.agents["us"].addresses["rooms"][0], key)
    page.open_chat("mira")
    page.say("What is my sister called?")
    assert "Liv" in model.recalled and "Eva" not in model.recalled, model.request
    print(f"The stored chat equals the page. The other region recalled:\n{model.recalled}")


def play_stories(page: Page, model: ScriptedModel, regions: DocumentRegions) -> None:
    """With a character that is created while SillyTavern runs. The user then forgets a fact on the memory page."""
    backend = regions.client("us")
    listener = regions.agents["us"].addresses["rooms"][0]
    key = backend.user_token("bo", conversations_by_prefix={"": "write"}, api_key=True, manage_memory=True, ttl_s=86_400)
    backend.persona("tove").set_character(prompt="You are Tove.", user="bo")
    page.connect(listener, key, "tove")
    horses = {"winter": "Frost", "summer": "Ember"}
    for story, horse in horses.items():
        page.open_chat(f"tove/{story}")
        page.say(f"My horse is called {horse}.")
    for story, horse in horses.items():
        page.open_chat(f"tove/{story}")
        page.say("What is my horse called?")
        assert [name for name in horses.values() if name in model.recalled] == [horse], model.request
    forget_on_page(f"http://{listener}/v1/memory-page", key, "summer", "Ember")
    page.open_chat("tove/summer")
    page.say("Tell me the name of my horse.")
    assert model.recalled and "Ember" not in model.recalled, model.request
    print("Each story recalled only its own horse, and none after it was forgotten.")


def forget_on_page(url: str, key: str, story: str, word: str) -> None:
    with Browser() as browser:

        def enter(field: str, text: str, action: str) -> None:
            browser.evaluate(f"{{ const it = document.querySelector('#{field}'); it.value = {text!r}; {action} }}")

        browser.open(url)
        wait_until(lambda: browser.evaluate("document.readyState") == "complete" and browser.text("h1"), "the page to load", START_S)
        enter("key", key, "it.form.requestSubmit()")
        browser.shows("#persona", "tove")
        enter("persona", "tove", "it.dispatchEvent(new Event('change'))")
        browser.shows("#story", story)
        enter("story", story, "it.dispatchEvent(new Event('change'))")
        enter("question", "What is my horse called?", "it.form.requestSubmit()")
        browser.shows("#recalled", word)
        item = f"[...document.querySelectorAll('#recalled li')].find(one => one.innerText.includes({word!r}))"
        browser.evaluate(f"{item}.querySelector('button').click()")
        browser.shows("#status", "Forgotten")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("package", type=Path)
    args = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as folder,
        sillytavern(args.package, Path(folder, "client")) as url,
        ScriptedModel() as model,
        DocumentRegions(Path(folder), "eu", "us", **model.sections() | {"api": {"timeout": "60s"}}) as regions,
        Browser() as browser,
    ):
        browser.open(url)
        wait_until(lambda: browser.evaluate("Boolean(document.querySelector('.welcomePanel'))"), "the page to load", START_S, 0.5)
        page = Page(browser, model)
        hold_chat(page, model, regions)
        play_stories(page, model, regions)


if __name__ == "__main__":
    main()
