"""The coordinator's console shows the cells, and one that has stopped."""

import pytest

from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.documents.cells import Cells
from tests.harness.process.browser import Browser, chromium

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("browser"), pytest.mark.skipif(chromium() is None, reason="there is no Chromium")]


def test_a_stopped_cell_is_a_problem(tmp_path):
    with CoordinatorProcess({}) as head:
        control = {"coordinators": head.addresses["agents"], "interval": "300ms", "security": {"plaintext": True}}
        with Cells(tmp_path, "eu", "us", control=control) as cells, Browser() as browser:
            browser.open(f"http://{head.addresses['coordinator'][0]}/#data")
            browser.shows("[aria-label=Cells] [data-key=us]", "has room")
            cells.agents["us"].kill()
            for width in (390, 1280):
                browser.resize(width, 900)
                browser.shows("[aria-label=Cells] [data-key=us]", "problem")
                assert browser.evaluate("document.documentElement.scrollWidth") <= width
            browser.press("nav [href='#overview']")
            browser.shows("#troubles", "cell us")
            assert browser.problems == []
