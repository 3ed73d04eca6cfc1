"""Runs the role-play demo, and plays it in a browser tab."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager

from agent.tools.demo.process import accepts
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.fleet_demo import fleet_demo
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until


@contextmanager
def roleplay_demo():
    """Yields the address of the page that shows both regions."""
    with fleet_demo("--agents", "2") as screen:
        yield screen.address("role-play")


@contextmanager
def running_app(api, port=18080, **variables):
    """Yields the app's address."""
    host = loopback_address()
    environment = os.environ | {"PILOTFISH_API": api, "ROLEPLAY_HOST": host, "ROLEPLAY_PORT": str(port), **variables}
    with subprocess.Popen([sys.executable, "-m", "agent.tools.demo.roleplay"], cwd=ROOT, env=environment) as app:
        try:
            wait_until(accepts(f"{host}:{port}"), "the app")
            yield f"{host}:{port}"
        finally:
            app.terminate()


@contextmanager
def single_tavern(folder, services=None, **variables):
    """Yields the URL of the app beside one agent."""
    listener = {"listen": "127.0.0.1:0", "secrets": ["s" * 32]}
    config = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(folder)}, "rooms": {"browser": listener}}
    with AgentProcess({**config, "services": services or {}}) as agent:
        variables |= {"ROLEPLAY_SIDECAR_PROXY": agent.url, "ROLEPLAY_BROWSER_LISTENER": agent.addresses["rooms"][0]}
        with running_app(agent.addresses["api"][0], **variables) as address:
            yield f"http://{address}"


def enter(tab, url, player):
    tab.resize(1280, 800)
    tab.open(f"{url}/?player={player}")
    click(tab, "Enter")
    tab.shows("#players", player)


def use_touch_screen(tab):
    tab.resize(390, 740)
    tab.call("Emulation.setTouchEmulationEnabled", enabled=True)
    wait_until(lambda: tab.evaluate("matchMedia('(pointer: coarse)').matches"), "the touch screen")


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
