"""The role-play example under `pilotfish up --fleet`, in a real browser."""

import base64
import json
import zlib

import httpx
import pytest

from tests.harness.process.browser import Browser, chromium
from tests.harness.roleplay import click, lines, roleplay_demo, say, settle, type_line
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")]


def barrels(tab):
    return tab.text("#story").count("That is barrel")


def feels_joy(tab, percent):
    """A mood fades while the test runs, by about a tenth in ten minutes."""

    def shown():
        return int(tab.text("#common-mood").partition("joy ")[2].partition("%")[0] or 0)

    wait_until(lambda: 0.85 * percent <= shown() <= percent, f"joy of {percent}%")


def see_a_reply_across_a_reload(writer, other):
    type_line(writer, "Count the barrels")
    click(writer, "Say")
    for tab in (writer, other):
        tab.shows("#story", "That is barrel 2,")
    before = barrels(writer)
    writer.evaluate("window.isOld = true")
    writer.call("Page.reload")
    wait_until(lambda: writer.evaluate("!window.isOld") and barrels(writer) > before + 2, "the reply to go on")
    assert "Stop" not in other.text("#composer")
    click(writer, "Stop")
    for tab in (writer, other):
        tab.shows("#story", "stopped")
    wait_until(lambda: lines(writer) == lines(other), "the same text in both regions")
    whole = " ".join(f"That is barrel {number}, and the next one is just as full." for number in range(1, 901))
    assert whole.startswith(lines(writer)[-1]) and barrels(writer) < 900
    stopped = lines(writer)[-1]
    click(writer, "Continue")
    wait_until(lambda: lines(other)[-1] == f"{stopped} Tell me more, Ranger.", "the continuation")
    settle(writer)
    click(writer, "Delete", "#story article:not(.persona)")
    click(writer, "Delete them")
    wait_until(lambda: len(lines(writer)) == len(lines(other)) == 2, "the deletion")


def branch_and_search(tab):
    before = lines(tab)
    click(tab, "Edit")
    type_line(tab, "Any dragons?")
    click(tab, "Save")
    wait_until(lambda: lines(tab) == ["Any dragons?", "Lower your voice, Ranger. It has woken under the pass."], "the new branch")
    settle(tab)
    click(tab, "‹")
    wait_until(lambda: lines(tab) == before, "the first branch")
    tab.evaluate("search.value = 'bringing'; search.oninput()")
    tab.shows("#chats", "I bring gold")
    tab.evaluate("search.value = ''; search.oninput()")


def with_card(png, card):
    chunk = b"tEXtccv3\0" + base64.b64encode(card.encode())
    return png[:-12] + (len(chunk) - 4).to_bytes(4) + chunk + zlib.crc32(chunk).to_bytes(4) + png[-12:]


def chat_on_a_phone(tab):
    tab.resize(390, 740)
    type_line(tab, "Count the barrels")
    click(tab, "Say")
    tab.shows("#story", "That is barrel 25,")
    assert tab.text("#title") == "Count the barrels"
    assert tab.evaluate("scroller.clientHeight / innerHeight") > 0.7
    assert 0 < tab.evaluate("document.querySelector('#stop').getBoundingClientRect().bottom") <= 740
    tab.resize(390, 420)  # as when the keyboard opens
    wait_until(lambda: tab.evaluate("scroller.scrollHeight - scroller.scrollTop - scroller.clientHeight") < 40, "the end to stay in view")
    click(tab, "Stop")
    settle(tab)
    tab.resize(1280, 800)


def chat_with_an_imported_character(tab, folder):
    greeting = "**Halt**, {{user}}! <img src=x onerror=alert(1)> [run](javascript:alert(1)) ![map](https://example.com/map.png)"
    card = json.dumps({"spec": "chara_card_v3", "data": {"name": "Wren", "first_mes": greeting}})
    (folder / "card.png").write_bytes(with_card(tab.screenshot(), card))
    chooser = tab.call("Runtime.evaluate", expression="document.querySelector('#card')")["result"]["objectId"]
    tab.call("DOM.setFileInputFiles", files=[str(folder / "card.png")], objectId=chooser)
    click(tab, "Wren", "#characters")
    tab.shows("#story", "Halt, Ranger! <img src=x")
    assert tab.evaluate("[...document.querySelectorAll('#story p *')].map(one => one.href ?? one.localName)") == [
        "strong",
        "https://example.com/map.png",
    ]
    wait_until(lambda: tab.text("#chats").startswith("Wren"), "the newest chat to come first")
    wait_until(lambda: tab.evaluate("document.querySelector('#title img').naturalWidth") == 96, "the portrait")


@pytest.mark.timeout(600)
def test_two_players_in_two_regions(tmp_path):
    with roleplay_demo() as demo_url, Browser() as control, Browser() as eu, Browser() as us:
        control.open(demo_url)
        control.shows("main", "region eu", "region us")
        urls = control.evaluate("[...document.links].map(link => link.href)")
        for tab, url in zip((eu, us), urls, strict=True):
            tab.open(url)
            tab.resize(1280, 800)
            click(tab, "Enter")
            tab.shows("#status", "connected to")
        for tab in (eu, us):
            tab.shows("#players", "Ranger", "Bard")

        say(eu, "Good evening", "Tell me more, Ranger")
        click(eu, "Regenerate")
        eu.shows("#story", "2/2")
        us.shows("#story", "Good evening", "Sit down by the fire")
        assert "Regenerate" not in us.text("#story")
        settle(eu)
        click(eu, "‹")
        us.shows("#story", "Tell me more, Ranger")
        click(eu, "Edit")
        type_line(eu, "<b>Good</b> night")
        click(eu, "Save")
        wait_until(lambda: lines(us) == ["<b>Good</b> night", "Tell me more, Ranger."], "the edit")

        see_a_reply_across_a_reload(eu, us)

        click(eu, "Buy for 6")
        eu.shows("aside", "4 gold", "owned")
        click(eu, "Buy for 9")
        eu.shows("#notice", "not have enough gold")
        assert eu.text("#gold") == "4 gold" and "409" in eu.problems.pop()
        click(us, "Buy for 3")
        us.shows("aside", "7 gold")

        click(control, "Cut the link")
        control.shows("#switch", "Heal")
        say(eu, "I bring gold", "my attention, Ranger")
        say(us, "Shall I sing a song?", "Sing, Bard")
        us.evaluate("music.value = 'A reel'; music.onchange()")
        eu.shows("body", "cut off from us")
        feels_joy(eu, 20)
        us.shows("body", "cut off from eu", "7 gold")
        feels_joy(us, 30)
        assert "song" not in eu.text("#story") and "gold" not in us.text("#story")

        click(control, "Heal the link")
        for tab in (eu, us):
            feels_joy(tab, 50)
        wait_until(lambda: lines(eu) == lines(us) and len(lines(eu)) == 6, "the same story in both regions")
        wait_until(lambda: eu.evaluate("music.value") == "A reel", "the room's state")

        click(eu, "A private word")
        say(eu, "Do you remember me?", "I remember that you said: I bring gold")
        say(eu, "A secret", "Tell me more")
        click(eu, "Delete", "#story article:not(.persona)")
        click(eu, "Delete them")
        wait_until(lambda: len(lines(eu)) == 2 and "secret" not in eu.text("#memories"), "the deletion")
        branch_and_search(eu)
        chat_with_an_imported_character(eu, tmp_path)
        chat_on_a_phone(eu)
        click(eu, "Common room")

        eu.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
        click(eu, "Export")
        download = tmp_path / "tavern-export.json"
        exported = wait_until(lambda: download.exists() and download.read_text(), "the download")
        assert all(text in exported for text in ("I bring gold", "Do you remember me?", "Map of the pass", "Sit down by the fire"))
        assert "song" not in exported and "A secret" not in exported

        authorization = {"Authorization": f"Bearer {eu.evaluate('localStorage.token')}"}
        with httpx.Client(base_url=urls[1].partition("/?")[0], headers=authorization, timeout=60, trust_env=False) as abroad:
            assert abroad.post("/api/purchases", json={"item": "Lantern"}).status_code == 200
            click(eu, "Erase", "aside")
            click(eu, "Erase", "dialog")
            wait_until(lambda: lines(us) == ["Shall I sing a song?", "Sing, Bard, and your supper is free."], "the erasure")
            wait_until(lambda: abroad.get("/api/account").status_code == 401, "the token to stop working")
        eu.shows("body", "Your account is erased", "What is your name")
        assert control.problems == eu.problems == us.problems == []
