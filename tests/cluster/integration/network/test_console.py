"""The console's network panel, in Chromium."""

import pytest

from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.net.gateways import Gateways, ping
from tests.harness.process.browser import Browser, chromium

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("browser"), pytest.mark.skipif(chromium() is None, reason="there is no Chromium")]


def test_panel_shows_a_cut_link_and_the_detour():
    with CoordinatorProcess({}) as head, Gateways() as gateways, Browser() as browser:
        gateways.start({"control": {"coordinators": head.addresses["agents"], "interval": "300ms", "security": {"plaintext": True}}})
        browser.open(f"http://{head.addresses['coordinator'][0]}/")
        browser.shows("#network", "echo", "Traffic classes")
        browser.evaluate("document.querySelector('#network summary').click()")
        browser.shows("#network", "replication")
        with gateways.cut(), gateways.connect("echo") as sock:
            ping(sock)
            browser.shows("#network", "via ap", "no path", "1 connection,")
            browser.shows("#troubles", "eu: tunnel direct has no permitted path to us")
        assert browser.problems == []
