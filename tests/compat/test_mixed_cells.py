"""Cells of 0.6 are upgraded one at a time, while users move between them. Run by `make compat`."""

import pytest

from tests.compat.builds import each_release
from tests.harness.documents.cells import Cells
from tests.harness.documents.networks import BesideRelease
from tests.harness.wait import wait_until
from tests.integration.cells.conftest import texts

pytestmark = pytest.mark.slow


@each_release(since="0.6.0", before="0.6.1")
def test_rolling_upgrade_with_moves_in_flight_loses_nothing(release, tmp_path):
    released = {"eu", "us"}
    homes = {"ann": "eu", "bob": "us", "resident": "eu"}
    said = {user: [] for user in homes}
    with Cells(tmp_path, "eu", "us", over=BesideRelease(release, released)) as cells:

        def talk():
            for user, home in homes.items():
                said[user].append(f"{user} says {len(said[user])}")
                cells.client(home).persona("mira").add_message(f"{user}/1", user, said[user][-1])

        def begin_moves():
            """Ann and Bob swap cells. The moves wait for the link."""
            cells.cut()
            for user, other in (("ann", "bob"), ("bob", "ann")):
                order = {"cell": homes[other], "source": homes[user]}
                assert cells.request(homes[user], "POST", f"users/{user}/move", order).json()["stage"] == "copying"
            talk()
            homes.update(ann=homes["bob"], bob=homes["ann"])

        def have_moved():
            is_idle = all(status["moving"] == 0 for status in cells.statuses("eu").values())
            return is_idle and all(cells.holders(f"{user} says") == {home} for user, home in homes.items())

        talk()
        for upgraded in ("eu", "us"):
            begin_moves()
            released.remove(upgraded)
            cells.restart(upgraded)
            cells.heal()
            wait_until(have_moved, "the moves to finish by themselves", 120, interval_s=0.5)
            for name in cells.cells:
                assert {user: texts(cells.client(name), f"{user}/1") for user in homes} == said
                assert {user: cells.home_of(user, name) for user in homes} == homes
            for user, other in (("ann", "bob"), ("bob", "ann")):
                cells.move(user, homes[other])
                cells.move(user, homes[user])
        assert {user: texts(cells.client("eu"), f"{user}/1") for user in homes} == said


@each_release(since="0.6.0", before="0.6.1")
def test_chat_leaves_a_shared_prefix_only_once_every_cell_is_upgraded(release, tmp_path):
    released = {"ap"}
    with Cells(tmp_path, "eu", "us", "ap", over=BesideRelease(release, released)) as cells:
        eu = cells.client("eu")
        eu.place_user("ann", cell="us")
        eu.persona("mira").add_message("chats/1", "ann", "secret one")
        cells.client("ap").persona("mira").add_message("chats/1", "ann", "secret two")
        cells.move("chats", "ap")
        released.clear()
        cells.restart("ap")
        cells.wait_connected()
        assert cells.command("move", "ann", "--to", "us").returncode == 0
        assert cells.holders("secret") == {"us"}
        assert texts(eu, "chats/1") == ["secret one", "secret two"]
