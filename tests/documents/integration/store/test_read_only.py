"""Reads go on while PostgreSQL is read-only, as a managed one becomes near a full disk, and writes resume afterwards."""

import pytest

from pilotfish import SidecarError
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

USERS = [f"user_{number}" for number in range(6)]


def set_read_only(server, value):
    server.query(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
    server.query("SELECT pg_reload_conf()")


def test_reads_survive_a_read_only_database_and_restarts(tmp_path):
    names = ("eu-1", "eu-2", "eu-client")
    with PostgresServer() as server, DocumentRegions(tmp_path, *names, postgres={"eu": server.url()}, relayed=False) as region:
        mira = region.client("eu-client").persona("mira")
        for user in USERS:
            mira.add_message(f"{user}/1", user, "Hello")
            mira.remember("Has a sister", user=user)

        set_read_only(server, "on")
        wait_until(lambda: all("read-only" in region.status(name)["error"] for name in names[:2]), "the owners to notice")
        for name in names[1:]:
            region.agents[name].stop()
            region.start(name)
        with pytest.raises(SidecarError, match="read-only") as refused:
            mira.add_message("user_0/1", "user_0", "Refused")
        assert refused.value.status == 507
        for sidecar in map(region.client, names):
            for user in USERS:
                assert [message.content for message in sidecar.persona("mira").history(f"{user}/1")] == ["Hello"]
                assert len(sidecar.persona("mira").recall(user=user)) == 1
                assert len(list(sidecar.recent_conversations(user))) == 1
            assert len(sidecar.search_messages("user_0", "hello")) == 1

        set_read_only(server, "off")
        wait_until(lambda: not any(region.status(name)["error"] for name in names), "the owners to write again")
        for user in USERS:
            mira.add_message(f"{user}/1", user, "Again")
            assert [message.content for message in mira.history(f"{user}/1")] == ["Hello", "Again"]
