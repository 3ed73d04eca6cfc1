"""The console's replication panel, in Chromium."""

import pytest

from pilotfish import Update
from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.process.browser import Browser, chromium

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("browser"), pytest.mark.skipif(chromium() is None, reason="there is no Chromium")]


def test_panel_shows_a_partition_and_its_backlog(tmp_path):
    with CoordinatorProcess({}) as head:
        control = {"coordinators": head.addresses["agents"], "interval": "300ms", "security": {"plaintext": True}}
        with DocumentRegions(tmp_path, "eu", "us", control=control) as regions, Browser() as browser:
            browser.open(f"http://{head.addresses['coordinator'][0]}/")
            browser.shows("#replication", "eu", "us", "sqlite", "in sync")
            regions.cut()
            regions.client("eu").documents.document("c", "d").update(Update().set("a", 1))
            browser.shows("#replication", "partitioned", "from us/us")
            browser.shows("#replication tbody tr:first-child td:nth-child(7)", "1")
            assert browser.problems == []
