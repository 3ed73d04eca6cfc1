"""A cell is restored from a backup that is older than a move."""

import shutil

import pytest

from agent.documents.storage import sqlite
from tests.harness.documents.cells import Cells
from tests.harness.wait import wait_until
from tests.integration.cells.conftest import texts

pytestmark = pytest.mark.slow


def back_up(cells, *names):
    for name in names:
        sqlite.backup(cells.directory / name, cells.directory / f"{name}.backup")


def restore(cells, *names):
    for name in names:
        cells.agents[name].stop()
        shutil.rmtree(cells.directory / name)
        sqlite.restore(cells.directory / f"{name}.backup", cells.directory / name)
    for name in names:
        cells.start(name)
    cells.wait_connected()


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


def test_restored_target_serves_the_users_that_it_has_lost(tmp_path):
    with Cells(tmp_path, "eu", "us") as cells:
        eu = cells.client("eu")
        say(eu, "ann", "not in the backup")
        say(cells.client("us"), "returner", "in the backup")
        back_up(cells, "us")
        cells.move("ann", "us")
        cells.move("returner", "eu")
        cells.move("returner", "us")

        restore(cells, "us")
        eu = cells.client("eu")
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
