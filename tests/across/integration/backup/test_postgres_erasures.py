"""A user who was erased after a backup of PostgreSQL stays erased, although no replica survives."""

import subprocess
from contextlib import ExitStack

import pytest

from tests.across.integration.backup.test_privacy import PRIVATE, backup, said, say
from tests.harness.access import sdk
from tests.harness.agent import AgentProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer, server_programs
from tests.harness.wait import BOUND_S, wait_until

EXPECTED = {"erased": [], "mira": [], "kept": [PRIVATE], "returned": ["I am back"]}
"""The user `mira` is named like the persona."""


def dump(stack, server):
    """Like the other methods, it takes a backup, and returns a function that restores it and gives its URL."""
    script = subprocess.run([server_programs() / "pg_dump", server.url()], capture_output=True, check=True).stdout

    def restore():
        url = server.create_database("restored")
        subprocess.run([server_programs() / "psql", "-q", url], input=script, capture_output=True, check=True)
        return url

    return restore


def point_in_time(stack, server):
    copy = PostgresServer(primary=server, recovery_target_name="monday", recovery_target_action="promote")
    server.query("SELECT pg_create_restore_point('monday')")

    def restore():
        stack.enter_context(copy)
        wait_until(lambda: copy.query("SELECT pg_is_in_recovery()") == [(False,)], "the recovery")
        return copy.url()

    return restore


def volume_snapshot(stack, server):
    """It keeps the timeline, and so looks like a restart."""
    copy = PostgresServer(primary=server)
    (copy.data / "standby.signal").unlink()
    return lambda: stack.enter_context(copy).url()


def write_chats(sidecar):
    for user in EXPECTED:
        say(sidecar, user)
    long_chat = [{"id": str(number), "author": "erased", "content": PRIVATE, "time": 1000.0 + number} for number in range(1000)]
    sidecar.persona("mira").import_messages("erased/inn", long_chat, user="erased")
    assert sidecar.documents.erase("returned", wait_s=BOUND_S).complete
    say(sidecar, "returned", "I am back")


def erase_users(sidecar):
    assert sidecar.documents.erase("erased", wait_s=BOUND_S).complete
    assert sidecar.documents.erase("mira", wait_s=BOUND_S, user_only=True).complete


@pytest.mark.slow
@pytest.mark.parametrize(("method", "server_count"), [(dump, 2), (point_in_time, 1), (volume_snapshot, 1)])
def test_restored_owners_repeat_the_erasures_before_they_serve(tmp_path, capsys, method, server_count):
    with ExitStack() as stack:
        servers = [stack.enter_context(PostgresServer(wal_level="replica", wal_keep_size="256MB")) for _ in range(server_count)]
        with DocumentRegions(tmp_path, "eu", "eu-2", postgres={"eu": [one.url() for one in servers]}, relayed=False) as region:
            write_chats(region.client("eu"))
            for agent in region.agents.values():  # all servers' backups must be of the same time
                agent.stop()
            restores = [method(stack, server) for server in servers]
            region.start("eu")
            erase_users(region.client("eu"))
            assert backup("erasures", tmp_path, "--admin", region.agents["eu"].addresses["admin"]) == 0
        urls = [restore() for restore in restores]
        assert backup("repeat-erasures", tmp_path / "erasures.jsonl", *(f"--postgres={url}" for url in urls)) == 0
        assert capsys.readouterr().out.endswith(": 2\n")
        with DocumentRegions(tmp_path, "eu", "eu-2", postgres={"eu": urls}, relayed=False) as region:
            sidecar = region.client("eu-2")
            assert {user: said(sidecar, user) for user in EXPECTED} == EXPECTED
            assert sidecar.documents.erasure("erased", wait_s=BOUND_S).complete


def test_a_lone_agent_repeats_them_only_once(tmp_path, capsys):
    def agent_on(url):
        return AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": {"postgres": url}})

    listed = tmp_path / "erasures.jsonl"
    with PostgresServer() as server:
        assert backup("erasures", tmp_path, "--postgres", server.url()) == 1  # it has no documents yet
        with agent_on(server.url()) as agent, sdk(agent) as sidecar:
            write_chats(sidecar)
            restore = dump(None, server)
            erase_users(sidecar)
        url = restore()
        assert backup("repeat-erasures", listed, "--postgres", url) == 1
        assert backup("erasures", tmp_path, "--postgres", server.url()) == 0
        assert backup("repeat-erasures", listed, "--postgres", url) == 0
        with agent_on(url) as agent, sdk(agent) as sidecar:
            assert {user: said(sidecar, user) for user in EXPECTED} == EXPECTED
        assert backup("repeat-erasures", listed, "--postgres", url) == 0
        assert capsys.readouterr().out.endswith(": 0\n")
