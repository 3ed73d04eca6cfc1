"""After a restore, no erasure is complete until the operator has rebuilt the destinations."""

import json
import shutil
import time

import pytest

from agent.cli.main import main
from tests.across.integration.backup.test_privacy import backup, restore, say
from tests.harness.access import sdk
from tests.harness.agent import AgentProcess
from tests.harness.documents.cells import Cells
from tests.harness.documents.regions import DocumentRegions
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.wait import BOUND_S, wait_until
from tests.roleplay.integration.cells import test_restores as cell_restores

pytestmark = pytest.mark.slow


def agent_on(data, receiver):
    documents = {"data": str(data), "webhooks": {"index": receiver.settings}}
    return AgentProcess({"agent": {"id": "a"}, "api": {"listen": "127.0.0.1:0", "timeout": "60s"}, "documents": documents})


def documents(agent, *arguments):
    return main(["documents", *arguments, "--api", agent.addresses["api"][0]])


def test_erasure_is_incomplete_until_the_destination_is_rebuilt(tmp_path, capsys):
    data, file = tmp_path / "data", tmp_path / "monday.backup"
    with receiving() as receiver:
        with agent_on(data, receiver) as agent, sdk(agent) as sidecar:
            say(sidecar, "bob", "in the backup")
            assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
            say(sidecar, "ann", "undone")
            wait_until(lambda: "undone" in receiver.texts(), "the event")
        shutil.rmtree(data)
        assert restore(file, data) == 0

        with agent_on(data, receiver) as agent, sdk(agent) as sidecar:
            began = time.monotonic()
            report = sidecar.documents.erase("ann", wait_s=50)
            assert time.monotonic() - began < 50
            assert (report.complete, report.pending, report.stale_destinations) == (False, [], ["index at local/a"])
            assert documents(agent, "resend", "index") == 0  # it deletes nothing at the destination

        with agent_on(data, receiver) as agent:
            capsys.readouterr()
            assert documents(agent, "erasure", "ann") == 1
            output = capsys.readouterr()
            assert json.loads(output.out)["stale_destinations"] == ["index at local/a"]
            assert "resend NAME --emptied" in output.err
            receiver.events.clear()
            assert documents(agent, "resend", "index", "--emptied") == 0
            assert set(receiver.texts()) == {"in the backup"}
            assert documents(agent, "erasure", "ann") == 0

        data = shutil.copytree(data, tmp_path / "moved")
        with agent_on(data, receiver) as agent, sdk(agent) as sidecar:
            report = sidecar.documents.erasure("ann", wait_s=BOUND_S)
            assert report.complete and "destination index at local/a" in str(report.not_covered)


def test_surviving_replica_keeps_erasures_complete(tmp_path):
    file = tmp_path / "monday.backup"
    with receiving() as receiver, DocumentRegions(tmp_path, "eu", "us", documents={"webhooks": {"index": receiver.settings}}) as regions:
        say(regions.client("eu"), "bob")
        assert backup("save", file, "--admin", regions.agents["eu"].addresses["admin"]) == 0
        say(regions.client("us"), "ann")
        regions.agents["eu"].stop()
        shutil.rmtree(tmp_path / "eu")
        assert restore(file, tmp_path / "eu") == 0
        regions.start("eu")
        report = regions.client("eu", BOUND_S).documents.erase("ann", wait_s=BOUND_S)
        assert report.complete and "destination" not in str(report.not_covered)


def test_every_replica_reports_the_restored_ones_destination(tmp_path):
    file = tmp_path / "monday.backup"
    settings = {"bootstrap_expect": 2}
    with receiving() as receiver, DocumentRegions(tmp_path, "eu", "us", documents=settings) as regions:
        say(regions.client("eu", BOUND_S), "ann")
        assert backup("save", file, "--admin", regions.agents["eu"].addresses["admin"]) == 0
        for name in ("eu", "us"):
            regions.agents[name].kill()
            shutil.rmtree(tmp_path / name)
        assert restore(file, tmp_path / "eu") == 0
        regions.start("us")
        settings["webhooks"] = {"index": receiver.settings}
        regions.start("eu")
        us = regions.client("us", BOUND_S).documents
        report = us.erase("ann", wait_s=BOUND_S)
        assert (report.complete, report.pending, report.stale_destinations) == (False, [], ["index at eu/eu"])
        regions.client("eu").documents.resend("index", emptied=True)
        wait_until(lambda: us.erasure("ann").complete, "the other replica's report", interval_s=0.2)


def test_empty_replica_that_serves_first_is_no_survivor(tmp_path):
    file = tmp_path / "monday.backup"
    with receiving() as receiver:
        settings = {"bootstrap_expect": 2, "webhooks": {"index": receiver.settings}}
        with DocumentRegions(tmp_path, "eu", "us", documents=settings) as regions:
            say(regions.client("eu", BOUND_S), "ann")
            assert backup("save", file, "--admin", regions.agents["eu"].addresses["admin"]) == 0
            for name in ("eu", "us"):
                regions.agents[name].kill()
                shutil.rmtree(tmp_path / name)
            assert restore(file, tmp_path / "eu") == 0
            regions.start("us")
            settings["bootstrap_expect"] = 3  # so the restored replica waits for the empty one to serve
            regions.start("eu")
            report = regions.client("eu", BOUND_S).documents.erase("ann", wait_s=BOUND_S)
            assert (report.complete, report.pending, report.stale_destinations) == (False, [], ["index at eu/eu", "index at us/us"])


def test_restore_marks_the_destination_of_a_replica_that_starts_empty(tmp_path):
    file = tmp_path / "monday.backup"
    settings = {"bootstrap_expect": 2}
    with receiving() as receiver, DocumentRegions(tmp_path, "eu", "us", documents=settings) as regions:
        say(regions.client("eu", BOUND_S), "ann")
        assert backup("save", file, "--admin", regions.agents["eu"].addresses["admin"]) == 0
        for name in ("eu", "us"):
            regions.agents[name].kill()
            shutil.rmtree(tmp_path / name)
        assert restore(file, tmp_path / "eu") == 0
        regions.start("eu")
        settings["webhooks"] = {"index": receiver.settings}
        regions.start("us")
        eu = regions.client("eu", BOUND_S).documents
        report = eu.erase("ann", wait_s=BOUND_S)
        assert (report.complete, report.pending, report.stale_destinations) == (False, [], ["index at us/us"])
        regions.client("us").documents.resend("index", emptied=True)
        wait_until(lambda: eu.erasure("ann").complete, "the other replica's report", interval_s=0.2)


@pytest.mark.parametrize("is_first_rebuilt", [False, True])
def test_restored_replica_that_serves_first_is_no_survivor(tmp_path, is_first_rebuilt):
    with receiving() as receiver:
        settings = {"webhooks": {"index": receiver.settings}}
        with DocumentRegions(tmp_path, "eu", "us", documents=settings) as regions:
            say(regions.client("eu", BOUND_S), "ann")
            for name in ("eu", "us"):
                assert backup("save", tmp_path / f"{name}.backup", "--admin", regions.agents[name].addresses["admin"]) == 0
            for name in ("eu", "us"):
                regions.agents[name].kill()
                shutil.rmtree(tmp_path / name)
                assert restore(tmp_path / f"{name}.backup", tmp_path / name) == 0
            regions.start("eu")
            wait_until(lambda: not regions.status("eu")["joining"], "the first replica serves")
            if is_first_rebuilt:
                regions.client("eu", BOUND_S).documents.resend("index", emptied=True)
            regions.start("us")
            report = regions.client("us", BOUND_S).documents.erase("ann", wait_s=BOUND_S)
            expected = ["index at us/us"] if is_first_rebuilt else ["index at eu/eu", "index at us/us"]
            assert sorted(report.stale_destinations) == expected


def test_every_cell_reports_a_restored_cells_destination(tmp_path):
    with receiving() as receiver, Cells(tmp_path, "eu", "us", documents={"webhooks": {"index": receiver.settings}}) as cells:
        say(cells.client("eu"), "ann")
        cell_restores.back_up(cells, "eu")
        cell_restores.restore(cells, "eu")
        eu, us = cells.client("eu").documents, cells.client("us").documents
        for report in (us.erase("ann", wait_s=BOUND_S), eu.erasure("ann", wait_s=BOUND_S)):
            assert (report.complete, report.pending, report.stale_destinations) == (False, [], ["index at eu/eu in cell eu"])
        eu.resend("index", emptied=True)
        assert us.erasure("ann", wait_s=BOUND_S).complete
