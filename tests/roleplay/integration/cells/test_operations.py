"""Cells join, fill up, fail and leave."""

import signal

import pytest

from pilotfish import AccessDenied, Credentials, Sidecar
from tests.harness.documents.cells import Cells
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until
from tests.roleplay.integration.cells.conftest import texts

pytestmark = pytest.mark.slow


def test_existing_cluster_becomes_the_first_cell(tmp_path):
    with PostgresServer() as server, Cells(tmp_path, "eu", "eu-2", "us", postgres={"eu": server.url()}, linked=[]) as cells:
        eu, us = cells.client("eu"), cells.client("us")
        users = [f"user{number}" for number in range(12)]
        for user in users:
            eu.persona("mira").add_message(f"{user}/1", user, "old words")
        eu.persona("zed").add_message("tavern", "zed", "old group")
        eu.persona("mira").remember("old fact", user="quiet")
        eu.persona("mira").remember("old lore", lore=True)
        old_token = eu.user_token("erased", conversations={"mira": "write"})
        assert eu.documents.erase("erased", wait_s=30).complete

        cells.linked = ["eu"]
        for name in ("eu-2", "eu"):
            cells.restart(name)
            for user in users:
                eu.persona("mira").add_message(f"{user}/1", user, name)
        cells.linked = ["eu", "us"]
        cells.reload("eu")
        cells.reload("eu-2")
        cells.restart("us")
        cells.wait_connected()

        us.persona("zed").add_message("tavern", "zed", "new")
        assert texts(us, "tavern", "zed") == ["old group", "new"]
        wait_until(lambda: cells.statuses("us")["eu"]["users"] == len(users) + 1, "earlier users to be counted", interval_s=0.2)
        wait_until(lambda: us.persona("mira").recall(lore=True), "the lore")
        with Sidecar(cells.browser("us"), credentials=Credentials(token=old_token)) as page, pytest.raises(AccessDenied):
            page.persona("mira").add_message("erased/1", "erased", "from an open tab")

        assert cells.command("move", "--from", "eu", "--to", "us", "--share", "50%").returncode == 0
        assert cells.holders("old words") == {"eu", "us"}
        assert cells.command("move", "--from", "eu", "--to", "us", "--share", "50%").stdout == "0 moved, 0 failed\n"
        assert cells.command("move", "--from", "eu", "--to", "us", "--share", "100%").returncode == 0
        assert cells.holders("old words") == cells.holders("old fact") == cells.holders("old group") == {"us"}
        assert cells.statuses("eu")["eu"]["users"] == 0
        assert {tuple(texts(eu, f"{user}/1")) for user in users} == {("old words", "eu-2", "eu")}


def test_further_cell_with_earlier_data_is_refused_and_keeps_it(tmp_path):
    members = {"eu": {"capacity": 1}}
    with PostgresServer() as server, Cells(tmp_path, "eu", "us", postgres={"us": server.url()}, linked=["eu"], members=members) as cells:
        eu = cells.client("eu")
        eu.persona("mira").add_message("ann/1", "ann", "of the first cluster")
        cells.client("us").persona("mira").add_message("ann/1", "ann", "of the second cluster")

        cells.linked = ["eu", "us"]
        cells.reload("eu")
        cells.restart("us")
        wait_until(lambda: "give it an empty one" in str(cells.statuses("eu")), "the status to give the reason", interval_s=0.2)
        refused = cells.request("us", "PUT", "documents/notes/bob", {"a": 1})
        assert (refused.status_code, refused.json()["error"]) == (503, "cell_unavailable")
        assert eu.place_user("newcomer") == "eu"
        assert not cells.request("eu", "POST", "users/ann/move", {"cell": "us"}, wait="2s").json()["complete"]
        assert texts(eu, "ann/1") == ["of the first cluster"]

        cells.linked = ["eu"]
        cells.restart("us")
        assert texts(cells.client("us"), "ann/1") == ["of the second cluster"]


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP])
def test_failed_directory_affects_only_its_own_users(tmp_path, fault):
    with Cells(tmp_path, "eu", "us", "ap") as cells:
        us, ap = cells.client("us"), cells.client("ap")
        cells.client("eu").persona("mira").add_message("tavern", "mira", "Welcome")
        us.persona("mira").remember("lore", lore=True)
        for user in ("ann", "bob"):
            us.persona("mira").add_message(f"{user}/1", user, f"{user} says hello")
            us.persona("mira").add_message("tavern", user, f"{user} says cheers")
        cells.agents["eu"].signal(fault)
        try:
            ap.persona("mira").add_message("ann/1", "ann", "from a cell that has never met her")
            assert len(texts(us, "ann/1")) == 2
            assert [one.content for one in ap.persona("mira").recall(user="ann", lore=True)] == ["lore"]
            recent = cells.request("us", "GET", "users/ann/conversations").json()
            assert ([one["id"] for one in recent["conversations"]], recent["unreachable_cells"]) == (["ann/1"], ["eu"])
            for path in ("personas/mira/conversations?all_users=true", "documents/notes", "documents/notes/newcomer"):
                assert cells.request("us", "GET", path).json()["error"] == "cell_unavailable"
            assert not us.documents.export("ann").complete
            assert "cell eu" in us.documents.erase("bob", wait_s=0).pending
            assert cells.command("status", name="us").returncode == 1
        finally:
            cells.agents["eu"].kill()
        cells.start("eu")
        assert us.documents.erasure("bob", wait_s=60).complete
        assert cells.holders("bob says") == set()


def test_full_cell_keeps_new_users_in_its_region_and_an_empty_one_can_leave(tmp_path):
    with Cells(tmp_path, "eu", "us", "ap", members={"eu": {"capacity": 1}, "ap": {"capacity": 0}}) as cells:
        eu, us = cells.client("eu"), cells.client("us")
        assert eu.place_user("first") == "eu"
        assert cells.statuses("eu")["eu"]["headroom"] == 0
        assert eu.place_user("second") == "eu"
        eu.persona("mira").add_message("cy/1", "cy", "stays in Europe")
        assert cells.holders("stays in Europe") == {"eu"}
        assert cells.client("ap").place_user("third") == "us"
        assert eu.place_user("resident", region="eu") == "eu"

        us.place_user("ann", cell="ap")
        us.persona("mira").add_message("ann/1", "ann", "hello")
        cells.move("ann", "eu")
        cells.agents["ap"].stop()
        cells.linked = ["eu", "us"]
        cells.reload("eu")
        cells.reload("us")
        cells.wait_connected()
        assert [one.id for one in us.recent_conversations("ann")] == ["ann/1"]
        assert texts(us, "ann/1") == ["hello"]


def test_cell_without_its_database_is_reported_and_gets_no_new_users(tmp_path):
    members = {"eu": {"capacity": 0}, "ap": {"capacity": 1}}
    with PostgresServer() as server, Cells(tmp_path, "eu", "us", "ap", postgres={"us": server.url()}, members=members) as cells:
        eu = cells.client("eu")
        assert eu.place_user("first", cell="ap") == "ap"
        server.kill()
        wait_until(lambda: "storage" in cells.statuses("eu")["us"]["problem"], "the status to show the outage", interval_s=0.2)
        assert eu.place_user("second") == "ap"
        server.start()
        cells.wait_connected()
        assert eu.place_user("third") == "us"


def test_backup_region_follows_a_move_and_takes_over(tmp_path):
    with Cells(tmp_path, "eu", "eu-backup", "us", "us-backup") as cells:
        backup = cells.client("eu-backup")
        backup.persona("mira").add_message("ann/1", "ann", "ann says 0")
        cells.request("eu", "POST", "users/ann/move", {"cell": "us"}).raise_for_status()
        sent = ["ann says 0"]
        while cells.home_of("ann") != "us":
            sent.append(f"ann says {len(sent)}")
            backup.persona("mira").add_message("ann/1", "ann", sent[-1])
        assert texts(backup, "ann/1") == sent
        wait_until(lambda: cells.holders("ann says") == {"us"}, "both regions to remove their copies", interval_s=0.2)
        wait_until(lambda: sent[-1] in cells.stored_text("us-backup"), "the backup to have the last message")
        cells.agents["us"].kill()
        backup.persona("mira").add_message("ann/1", "ann", "after the failure")
        assert texts(backup, "ann/1") == [*sent, "after the failure"]
