"""The role-play example under `pilotfish up --fleet`, in a real browser."""

import httpx
import pytest

from tests.harness.process.browser import Browser, chromium
from tests.harness.roleplay import click, lines, roleplay_demo, say, type_line
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")]


def test_two_players_in_two_regions(tmp_path):
    with roleplay_demo() as demo_url, Browser() as control, Browser() as eu, Browser() as us:
        control.open(demo_url)
        control.shows("main", "region eu", "region us")
        urls = control.evaluate("[...document.links].map(link => link.href)")
        for tab, url in zip((eu, us), urls, strict=True):
            tab.open(url)
            click(tab, "Enter")
            tab.shows("#status", "connected to")
        for tab in (eu, us):
            tab.shows("#players", "Ranger", "Bard")

        say(eu, "Good evening", "Tell me more, Ranger")
        click(eu, "Regenerate")
        eu.shows("#story", "2/2")
        us.shows("#story", "Good evening", "Sit down by the fire")
        assert "Regenerate" not in us.text("#story")
        click(eu, "‹")
        us.shows("#story", "Tell me more, Ranger")
        click(eu, "Edit")
        type_line(eu, "<b>Good</b> night")
        click(eu, "Save")
        wait_until(lambda: lines(us) == ["<b>Good</b> night", "Tell me more, Ranger."], "the edit")

        click(eu, "Buy for 6")
        eu.shows("aside", "4 gold", "owned")
        click(eu, "Buy for 9")
        eu.shows("#notice", "not have enough gold")
        assert eu.text("#gold") == "4 gold" and "409" in eu.problems.pop()

        click(control, "Cut the link")
        control.shows("#switch", "Heal")
        say(eu, "I bring gold", "my attention, Ranger")
        say(us, "Shall I sing a song?", "Sing, Bard")
        click(us, "Buy for 3")
        us.evaluate("music.value = 'A reel'; music.onchange()")
        eu.shows("body", "cut off from us", "joy 20%")
        us.shows("body", "cut off from eu", "joy 30%", "7 gold")
        assert "song" not in eu.text("#story") and "gold" not in us.text("#story")

        click(control, "Heal the link")
        for tab in (eu, us):
            tab.shows("aside", "joy 50%")
        wait_until(lambda: lines(eu) == lines(us) and len(lines(eu)) == 6, "the same story in both regions")
        wait_until(lambda: eu.evaluate("music.value") == "A reel", "the room's state")

        click(eu, "A private word")
        say(eu, "Do you remember me?", "I remember that you said: I bring gold")
        say(eu, "A secret", "Tell me more")
        click(eu, "Delete", "#story article:not(.persona)")
        wait_until(lambda: len(lines(eu)) == 2 and "secret" not in eu.text("#memories"), "the deletion")
        click(eu, "Common room")

        eu.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
        click(eu, "Export")
        download = tmp_path / "tavern-export.json"
        exported = wait_until(lambda: download.exists() and download.read_text(), "the download")
        assert all(text in exported for text in ("I bring gold", "Do you remember me?", "Map of the pass", "Sit down by the fire"))
        assert "song" not in exported and "A secret" not in exported

        authorization = {"Authorization": f"Bearer {eu.evaluate('localStorage.token')}"}
        with httpx.Client(base_url=urls[1].partition("/?")[0], headers=authorization, timeout=60, trust_env=False) as abroad:
            assert abroad.post("/api/purchases", json={"item": "Lantern"}).text.endswith("another server, in region eu.")
            click(eu, "Erase", "aside")
            click(eu, "Erase", "dialog")
            wait_until(lambda: lines(us) == ["Shall I sing a song?", "Sing, Bard, and your supper is free."], "the erasure")
            wait_until(lambda: abroad.get("/api/account").status_code == 401, "the token to stop working")
        eu.shows("body", "Your account is erased", "What is your name")
        assert control.problems == eu.problems == us.problems == []
