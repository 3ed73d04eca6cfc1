"""A move costs what its own data costs. The tests count the instructions of SQLite, which no load can change."""

import sqlite3
from collections import Counter
from unittest.mock import patch

import pytest

from tests.roleplay.sim.cells.test_detached_chats import move
from tests.roleplay.sim.cells.test_ownership import place
from tests.roleplay.sim.cells.test_same_chat_id import move_user
from tests.roleplay.sim.cells.world import World, empty_cells, neighbours


def instructions(others, work):
    """Run the work among other users, who write in Ann's partition and under her chat's prefix."""
    counted = Counter()
    connect = sqlite3.connect

    def connect_and_count(*arguments, **options):
        connection = connect(*arguments, **options)
        connection.set_progress_handler(lambda: counted.update(["instructions"]), 50)
        return connection

    backups = empty_cells()
    with patch("sqlite3.connect", connect_and_count), World(backups) as world:
        us = world["us"]
        for user in neighbours("ann", others):
            us.say(f"{user}/1", "hello", user)
            us.say(f"chats/{user}", "hello", user)
        place(us, "ann", "us")
        for chat in ("ann/1", "f3a9", "chats/1"):
            us.say(chat, "secret")
        world["eu"].say("zoe/1", "hello", "zoe")  # a store sweeps every partition once, after its first persona
        world.sleep(3)
        counted.clear()
        work(us)
        return counted.total()


def test_users_move_costs_the_same_among_more_users():
    few, many = (instructions(others, lambda us: move_user(us, "ann", "eu")) for others in (5, 60))
    assert many == pytest.approx(few, rel=0.1)


@pytest.mark.slow
def test_prefixs_move_costs_the_same_for_each_chat():
    few, many = (instructions(chats, lambda us: move(us, "chats", "eu")) / chats for chats in (50, 200))
    assert many < few
