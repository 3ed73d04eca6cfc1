"""The role-play page's layout, pointer handling and live list of chats, in a real browser and with a named model."""

import json

import pytest

from tests.harness.process.browser import Browser, chromium
from tests.harness.proxy.model_server import stream
from tests.harness.proxy.upstream import Upstream
from tests.harness.roleplay import click, enter, say, single_tavern, use_touch_screen
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")]
OPEN_CHAT = "#library [aria-current=true]"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with Upstream(lambda request: stream("I am ", json.loads(request.body)["model"])) as model:
        services = {"llm": {"hosts": ["llm.test"], "endpoints": [model.address], "model_api": {"metrics_path": ""}}}
        with single_tavern(tmp_path_factory.mktemp("documents"), services, ROLEPLAY_MODEL="bard-7b") as address:
            yield address


@pytest.fixture
def tab(url):
    """A new player's first chat."""
    with Browser() as browser:
        enter(browser, url, "Ann")
        click(browser, "A private word")
        say(browser, "Who are you?", "I am bard-7b")
        yield browser
        assert browser.problems == []


def box(tab, selector):
    return tab.evaluate(f"document.querySelector({json.dumps(selector)}).getBoundingClientRect().toJSON()")


def style(tab, selector, name):
    return tab.evaluate(f"getComputedStyle(document.querySelector({json.dumps(selector)})).{name}")


def centre(tab, selector):
    found = box(tab, selector)
    return {"x": found["x"] + found["width"] / 2, "y": found["y"] + found["height"] / 2}


def tap(tab, selector):
    tab.evaluate("new Promise(drawn => requestAnimationFrame(() => requestAnimationFrame(drawn)))")
    tab.call("Input.dispatchTouchEvent", type="touchStart", touchPoints=[centre(tab, selector)])
    tab.call("Input.dispatchTouchEvent", type="touchEnd", touchPoints=[])


def test_a_laptop_shows_buttons_on_hover_and_follows_dark_mode(tab):
    tab.shows("#model", "bard-7b")
    assert box(tab, ".persona .bubble")["right"] < centre(tab, "#story")["x"] < box(tab, ".own .bubble")["left"]
    assert style(tab, ".own footer", "opacity") == "0"
    tab.call("Input.dispatchMouseEvent", type="mouseMoved", **centre(tab, ".own .bubble"))
    wait_until(lambda: style(tab, ".own footer", "opacity") == "1", "the buttons")
    for scheme, background in (("dark", "rgb(27, 25, 23)"), ("light", "rgb(255, 255, 255)")):
        tab.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        assert style(tab, "body", "backgroundColor") == background


def test_a_phone_shows_large_buttons_on_a_tap(tab):
    use_touch_screen(tab)
    assert tab.evaluate("document.documentElement.scrollWidth") == 390
    assert box(tab, ".own footer")["height"] == box(tab, "#library")["width"] == 0
    tap(tab, ".own .bubble")
    wait_until(lambda: style(tab, ".own footer", "opacity") == "1", "the buttons")
    edit = box(tab, ".own [title=Edit]")
    assert min(edit["width"], edit["height"]) >= 44
    tap(tab, ".own [title=Edit]")
    wait_until(lambda: tab.evaluate("line.value") == "Who are you?", "the message in the composer")
    tap(tab, "#show-library")
    wait_until(lambda: box(tab, "#library")["width"], "the drawer")
    tap(tab, "#common")
    tab.shows("#title", "Common room")
    assert box(tab, "#library")["width"] == 0


def test_the_list_marks_the_open_chat_and_follows_other_devices(tab, url):
    click(tab, "Common room")
    say(tab, "Good evening", "I am")
    tab.shows(OPEN_CHAT, "guests")
    click(tab, "A private word")
    with Browser() as other:
        enter(other, url, "Bo")
        other.shows("#story", "Good evening")
        assert other.text(".own") == ""
        say(other, "Hello all", "I am")
        wait_until(lambda: other.text("#story").count("I am") == 2 and "Regenerate" in other.text("#story"), "the reply")
        click(other, "Delete")
        tab.shows("#chats", "Hello all")

        other.evaluate(f"localStorage.token = {json.dumps(tab.evaluate('localStorage.token'))}")
        other.call("Page.reload")
        other.shows("#players", "Ann (you)")
        click(other, "Minstrel", "#characters")
        tab.shows("#chats li", "Minstrel", "three verses")
        other.shows(OPEN_CHAT, "Minstrel")
        tab.shows(OPEN_CHAT, "Who are you?")
        click(other, "Delete chat")
        click(other, "Delete it")
        wait_until(lambda: "Minstrel" not in tab.text("#chats"), "the deleted chat to leave the list")
