"""A region moves from SQLite to PostgreSQL as the manual says, while its users write."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pilotfish import Update
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

USERS = ("ann", "bob", "cy")


@pytest.mark.slow
def test_no_request_fails_and_no_write_is_lost(tmp_path):
    with (
        PostgresServer() as server,
        DocumentRegions(tmp_path, "eu-client", "eu-sqlite", relayed=False, documents={"history": "5s"}) as regions,
        ThreadPoolExecutor(len(USERS)) as pool,
    ):
        client = regions.client("eu-client")
        turns = dict.fromkeys(USERS, 0)
        stop = threading.Event()

        def play(user):
            while not stop.wait(0.2):
                client.persona("mira").add_message(f"{user}/inn", user, str(turns[user]))
                client.documents.document("purses", user).update(Update().increment("coins"))
                turns[user] += 1

        def wait_for_turns(count):
            goal = min(turns.values()) + count
            wait_until(lambda: min(turns.values()) >= goal or any(player.done() for player in players), "more turns")

        def has_caught_up():
            status = regions.status("eu-postgres")
            return status["replicas"] and not status["joining"]

        players = [pool.submit(play, user) for user in USERS]
        try:
            wait_for_turns(30)  # by then the first have left the log
            regions.postgres["eu"] = server.url()
            regions.add("eu-postgres")
            regions.start("eu-postgres")
            wait_until(has_caught_up, "PostgreSQL to catch up")
            wait_for_turns(5)
            assert regions.agents["eu-sqlite"].stop() == 0
            wait_for_turns(5)
        finally:
            stop.set()
        for player in players:
            player.result()
        assert regions.status("eu-postgres")["replicas"] == []
        for user, count in turns.items():
            history = client.persona("mira").history(f"{user}/inn", limit=1000)
            assert [message.content for message in history] == list(map(str, range(count)))
            assert client.documents.document("purses", user).get().value == {"coins": count}
