"""A cell is restored from a backup that is older than a move."""

import shutil

import httpx
import pytest

from agent.documents.storage import sqlite
from pilotfish import SidecarError, Update
from tests.harness.documents.cells import Cells
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.wait import BOUND_S, wait_until
from tests.roleplay.integration.cells.conftest import texts

pytestmark = pytest.mark.slow


def back_up(cells, *names):
    for name in names:
        sqlite.backup(cells.directory / name, cells.directory / f"{name}.backup")


def restart_from_backups(cells, *names):
    for name in names:
        cells.agents[name].stop()
        shutil.rmtree(cells.directory / name)
        sqlite.restore(cells.directory / f"{name}.backup", cells.directory / name)
    for name in names:
        cells.start(name)


def restore(cells, *names):
    restart_from_backups(cells, *names)
    cells.wait_connected()


def readiness(cells, name):
    return httpx.get(f"http://{cells.agents[name].addresses['admin']}/readyz", trust_env=False, timeout=BOUND_S)


def say(client, user, text):
    client.persona("mira").add_message(f"{user}/1", user, text)


@pytest.mark.parametrize("linked", [["eu", "us"], []], ids=["with cells", "before cells"])
def test_restored_source_gives_its_former_users_up(tmp_path, linked):
    with Cells(tmp_path, "eu", "us", linked=linked) as cells:
        eu, us = cells.client("eu"), cells.client("us")
        say(eu, "ann", "before the move")
        say(eu, "idle", "before the move")
        say(eu, "resident", "staying")
        back_up(cells, "eu")
        if not linked:
            cells.linked = ["eu", "us"]
            cells.restart("eu")
            cells.restart("us")
            cells.wait_connected()
        cells.move("ann", "us")
        cells.move("idle", "us")
        say(eu, "ann", "after the move")
        say(us, "newcomer", "hello")

        restore(cells, "eu")
        eu = cells.client("eu")
        say(eu, "ann", "after the restore")
        assert texts(eu, "ann/1") == texts(us, "ann/1") == ["before the move", "after the move", "after the restore"]
        assert texts(eu, "newcomer/1") == ["hello"]
        wait_until(lambda: cells.holders("before the move") == {"us"}, "the restored copies to go", interval_s=0.2)
        assert texts(us, "resident/1") == ["staying"]
        cells.move("idle", "eu")
        assert texts(us, "idle/1") == ["before the move"]


def test_writes_to_a_restored_source_that_is_cut_off_reach_the_present_cell(tmp_path):
    with Cells(tmp_path, "eu", "us") as cells:
        eu, us = cells.client("eu"), cells.client("us")
        say(eu, "ann", "before the move")
        say(eu, "erased", "hello")
        eu.persona("mira").add_message("ann/1", "ann", "deleted after the move", id="deleted")
        eu.documents.document("notes", "ann").update(Update().increment("gold", 1))
        back_up(cells, "eu")
        cells.move("ann", "us")
        cells.move("erased", "us")
        say(us, "ann", "after the move")
        us.persona("mira").delete_message("ann/1", "deleted")
        us.documents.document("notes", "ann").update(Update().increment("gold", 10))

        cells.cut()
        restart_from_backups(cells, "eu")
        eu = cells.client("eu")
        say(eu, "ann", "while cut off")
        say(eu, "erased", "a secret")
        eu.persona("mira").add_message("ann/2", "ann", "a new chat while cut off")
        eu.persona("mira").remember("a fact while cut off", user="ann")
        eu.documents.document("notes", "ann").update(Update().increment("gold", 100))
        us.documents.erase("erased", wait_s=0)
        cells.heal()

        wait_until(lambda: cells.holders("while cut off") == {"us"}, "the writes to reach the present cell", interval_s=0.2)
        assert texts(eu, "ann/1") == ["before the move", "after the move", "while cut off"]
        assert texts(eu, "ann/2") == ["a new chat while cut off"]
        assert [one.content for one in eu.persona("mira").recall(user="ann")] == ["a fact while cut off"]
        assert eu.documents.document("notes", "ann").get().value == {"gold": 111}
        assert us.documents.erasure("erased", wait_s=60).complete
        assert cells.holders("a secret") == set()


def test_restored_cell_is_unready_and_serves_no_read_until_it_has_the_later_erasures(tmp_path):
    with Cells(tmp_path, "eu", "us") as cells:
        us = cells.client("us")
        say(us, "ann", "a secret")
        say(us, "bob", "kept")
        back_up(cells, "us")
        assert us.documents.erase("ann", wait_s=BOUND_S).complete

        cells.cut()
        restart_from_backups(cells, "us")
        wait_until(lambda: not cells.agents["us"].get("/status")["documents"]["joining"], "the store to open")
        cells.restart("us")
        for path, query in (("personas/mira/messages", {"conversation": "ann/1"}), ("personas/mira/conversations?all_users=true", {})):
            response = cells.request("us", "GET", path, timeout="2s", **query)
            assert response.status_code >= 503 and "secret" not in response.text
        assert "later erasures" in readiness(cells, "us").text
        cells.heal()

        wait_until(lambda: readiness(cells, "us").is_success, "the cell to be ready")
        us = cells.client("us")
        assert (texts(us, "ann/1"), texts(us, "bob/1")) == ([], ["kept"])
        cells.cut()
        cells.restart("us")
        wait_until(lambda: readiness(cells, "us").is_success, "an ordinary restart to need no other cell")


def test_restored_source_does_not_deliver_a_message_that_was_deleted_since(tmp_path):
    with receiving() as receiver, Cells(tmp_path, "eu", "us", documents={"webhooks": {"app": receiver.settings}}) as cells:
        eu = cells.client("eu")
        say(eu, "ann", "first")
        wait_until(lambda: "first" in receiver.texts(), "the first event")
        receiver.status_for = lambda data: 503
        eu.persona("mira").add_message("ann/1", "ann", "regretted", id="m2")
        say(eu, "resident", "undelivered")
        back_up(cells, "eu")
        cells.move("ann", "us")
        eu.persona("mira").delete_message("ann/1", "m2")
        cells.agents["eu"].kill()
        cells.restart("us")  # no request with the message is in flight now
        receiver.status_for = lambda data: 200

        cells.cut()
        restart_from_backups(cells, "eu")
        eu = cells.client("eu")
        say(eu, "ann", "late")
        eu.persona("mira").add_message("ann/2", "ann", "new chat")
        wait_until(lambda: "new chat" in receiver.texts(), "an event while the cell is cut off")
        cells.heal()
        wait_until(lambda: {"late", "undelivered"} <= set(receiver.texts()), "the events that had to wait")
        wait_until(lambda: "eu" not in cells.holders("regretted"), "the restored copy to go", interval_s=0.2)
        assert "regretted" not in receiver.texts()


def test_restored_target_serves_a_lost_user_once_the_loss_is_accepted(tmp_path):
    with Cells(tmp_path, "eu", "us") as cells:
        eu = cells.client("eu")
        say(eu, "ann", "not in the backup")
        say(cells.client("us"), "returner", "in the backup")
        back_up(cells, "us")
        cells.move("ann", "us")
        cells.move("returner", "eu")
        cells.move("returner", "us")

        restart_from_backups(cells, "us")
        wait_until(lambda: "lacks the data" in cells.statuses("eu")["us"]["problem"], "the status to show the loss", 90)
        eu = cells.client("eu")
        with pytest.raises(SidecarError, match="--accept-loss"):
            texts(eu, "ann/1")
        assert cells.command("move", "ann", "--to", "us", "--accept-loss").returncode == 0
        say(eu, "ann", "after the restore")
        assert texts(eu, "ann/1") == ["after the restore"]
        cells.move("returner", "eu")
        assert texts(eu, "returner/1") == ["in the backup"]


def test_move_is_repeated_if_only_the_directory_remembers_it(tmp_path):
    with Cells(tmp_path, "eu", "us", "ap") as cells:
        say(cells.client("us"), "ann", "in the backup")
        back_up(cells, "us", "ap")
        cells.move("ann", "ap")
        assert cells.home_of("ann") == "ap"

        restore(cells, "ap", "us")
        assert texts(cells.client("eu"), "ann/1") == ["in the backup"]
        wait_until(lambda: cells.holders("in the backup") == {"ap"}, "the source to remove its copy", interval_s=0.2)


def test_scenes_of_a_second_home_merge(tmp_path):
    with Cells(tmp_path, "eu", "us", scenes=True) as cells:
        us = cells.client("us")
        back_up(cells, "eu")
        us.scene("ann/inn").post("ann", "first home")
        cells.cut()
        restart_from_backups(cells, "eu")
        eu = cells.client("eu")
        eu.scene("ann/inn").post("ann", "second home")
        eu.scene("ann/duel").set_turns(["ann", "bob"], turn_s=3600)
        eu.scene("ann/duel").act("ann", "second home's move")
        cells.heal()

        wait_until(lambda: cells.holders("second home") == {"us"}, "the homes to merge", interval_s=0.2)
        assert [event.data for event in eu.scene("ann/inn").history()] == ["first home", "second home"]
        _, move = us.scene("ann/duel").history()
        assert move.data == "second home's move"
        assert eu.scene("ann/duel").act("bob", "answer").sequence == 3
