"""Runs the role-play demo, and plays it in a browser tab."""

import json
import sys
from contextlib import closing, contextmanager

from tests.harness.agent import build_directory
from tests.harness.process.terminal import Terminal
from tests.harness.wait import wait_until


@contextmanager
def roleplay_demo():
    """Yields the address of the page that shows both regions."""
    command = [sys.executable, "-m", "agent", "up", "--fleet", "--any-ports", "--agents", "2"]
    with closing(Terminal(command, build_directory(), columns=200, lines=80)) as terminal:
        yield terminal.until(r"role-play +(http://\S+).*Ctrl-C", "the fleet").group(1)
        terminal.press("\x03")
        assert terminal.exit_code() == 0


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


def lines(tab):
    return tab.evaluate("[...document.querySelectorAll('#story p')].map(line => line.textContent)")
