"""The role-play app of `pilotfish up --fleet`, in a real browser."""

import sys
from contextlib import closing

import pytest

from tests.harness.agent import build_directory
from tests.harness.process.browser import Browser, chromium
from tests.harness.process.terminal import Terminal
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")]


@pytest.fixture
def demo_url():
    command = [sys.executable, "-m", "agent", "up", "--fleet", "--any-ports", "--agents", "2"]
    with closing(Terminal(command, build_directory(), columns=200, lines=80)) as terminal:
        yield terminal.until(r"role-play +(http://\S+).*Ctrl-C", "the fleet").group(1)
        terminal.press("\x03")
        assert terminal.exit_code() == 0


def say(tab, text, reply):
    tab.evaluate("document.querySelector('#line').focus()")
    tab.call("Input.insertText", text=text)
    tab.key("Enter")
    tab.shows("#story", text, reply)


def test_two_regions_play_through_a_partition(demo_url, tmp_path):
    with Browser() as control, Browser() as eu, Browser() as us:
        control.open(demo_url)
        control.shows("main", "region eu", "region us")
        for tab, url in zip((eu, us), control.evaluate("[...document.links].map(link => link.href)"), strict=True):
            tab.open(url)
            tab.shows("#status", "connected to")
            tab.shows("#players", "Ranger", "Bard")
        say(eu, "Good evening", "Tell me more, Ranger")
        us.shows("#story", "Good evening", "Tell me more")

        control.evaluate("document.querySelector('#switch').click()")
        control.shows("#switch", "Heal")
        say(eu, "I bring gold", "my attention, Ranger")
        say(us, "Shall I sing a song?", "Sing, Bard")
        eu.shows("body", "cut off from us", "joy 20%")
        us.shows("body", "cut off from eu", "joy 30%")
        assert "song" not in eu.text("#story") and "gold" not in us.text("#story")
        (tmp_path / "partition.png").write_bytes(control.screenshot(height=620))

        control.evaluate("document.querySelector('#switch').click()")
        for tab in (eu, us):
            tab.shows("aside", "joy 50%", "gold", "song")
            tab.shows("#story", "gold", "song")
        say(us, "<b>Remember</b> us?", "I remember")
        wait_until(lambda: eu.text("#story") == us.text("#story"), "the same story in both regions")
        assert control.problems == eu.problems == us.problems == []
