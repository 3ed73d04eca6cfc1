"""Runs the role-play demo, and plays it in a browser tab."""

import json
from contextlib import contextmanager

from tests.harness.fleet_demo import fleet_demo
from tests.harness.wait import wait_until


@contextmanager
def roleplay_demo():
    """Yields the address of the page that shows both regions."""
    with fleet_demo("--agents", "2") as screen:
        yield screen.address("role-play")


def click(tab, label, within="body"):
    """Click the last usable button with this label, once there is one."""
    buttons = f"[...document.querySelectorAll({json.dumps(within + ' button')})]"
    usable = f"{buttons}.findLast(one => one.textContent === {json.dumps(label)} && !one.disabled && one.checkVisibility())"
    wait_until(lambda: tab.evaluate(f"(button => (button?.click(), Boolean(button)))({usable})"), f"the button {label}")


def type_line(tab, text):
    tab.evaluate("document.querySelector('#line').select()")
    tab.call("Input.insertText", text=text)


def say(tab, text, reply):
    type_line(tab, text)
    click(tab, "Say")
    tab.shows("#story", text, reply)
    settle(tab)


def settle(tab):
    """Wait until no reply is being written."""
    wait_until(lambda: not tab.evaluate("Boolean(document.querySelector('#story [aria-busy=true]'))"), "the end of the reply")


def lines(tab):
    return tab.evaluate("[...document.querySelectorAll('#story p')].map(line => line.textContent)")
