"""Erased users stay erased after a restore, and encrypted backups reveal nothing."""

import io
import shutil
import time
from unittest.mock import Mock

import pyrage
import pytest
import yaml

from agent.backup import encryption, erasures
from agent.backup.archive import MAGIC, BackupError
from agent.cli.main import main
from agent.documents.storage import sqlite
from tests.harness.access import sdk
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import clustered
from tests.harness.documents.regions import DocumentRegions
from tests.harness.net.addresses import loopback_address
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import BOUND_S, wait_until

PRIVATE = "I have not told anyone"


def backup(*arguments):
    return main(["backup", *map(str, arguments)])


def say(sidecar, user, text=PRIVATE):
    sidecar.persona("mira").add_message(f"{user}/inn", user, text)


def said(sidecar, user):
    return [message.content for message in sidecar.persona("mira").history(f"{user}/inn")]


def has_erased(sidecar, user):
    """Whether only a replaced store may keep the erasure from being complete."""
    report = sidecar.documents.erasure(user, wait_s=BOUND_S)
    return not report.pending and not report.written_again and report.complete != bool(report.replaced_stores)


def restore(file, data, *options):
    config = data.parent / "restore.yaml"
    config.write_text(yaml.safe_dump({"documents": {"data": str(data)}}))
    return backup("restore", file, "--config", config, *options)


def agent_on(data):
    return AgentProcess({"api": {"listen": "127.0.0.1:0", "timeout": "60s"}, "documents": {"data": str(data)}})


@pytest.mark.parametrize(
    "known_from", ["a later backup", *(pytest.param(one, marks=pytest.mark.slow) for one in ("the list alone", "the replaced store"))]
)
def test_a_restore_repeats_only_the_erasures_that_followed_the_backup(tmp_path, known_from):
    data, file = tmp_path / "data", tmp_path / "monday.backup"
    with agent_on(data) as agent, sdk(agent) as sidecar:
        for user in ("erased", "kept", "returned"):
            say(sidecar, user)
        sidecar.persona("mira").add_message("hall", "erased", PRIVATE)
        assert sidecar.documents.erase("returned", wait_s=BOUND_S).complete
        say(sidecar, "returned", "I am back")
        assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
        assert "backups" in str(sidecar.documents.erase("erased").not_covered)
        if known_from == "a later backup":
            assert backup("save", tmp_path, "--admin", agent.addresses["admin"]) == 0
        elif known_from == "the list alone":
            assert backup("erasures", tmp_path, "--documents", data) == 0
    if known_from != "the replaced store":
        shutil.rmtree(data)
    assert restore(file, data, "--force") == 0
    with agent_on(data) as agent, sdk(agent) as sidecar:
        assert [said(sidecar, user) for user in ("erased", "kept", "returned")] == [[], [PRIVATE], ["I am back"]]
        assert sidecar.persona("mira").history("hall") == []
        assert has_erased(sidecar, "erased")


@pytest.mark.slow
def test_a_restore_spares_what_a_returning_user_wrote_to_a_surviving_replica(tmp_path):
    file = tmp_path / "monday.backup"
    with DocumentRegions(tmp_path, "eu", "eu-2", relayed=False) as region:
        say(region.client("eu-2"), "ann")
        assert backup("save", file, "--documents", tmp_path / "eu-2") == 0
        assert region.client("eu").documents.erase("ann", wait_s=BOUND_S).complete
        say(region.client("eu"), "ann", "I am back")
        region.agents["eu-2"].stop()
        assert restore(file, tmp_path / "eu-2", "--force") == 0
        region.start("eu-2")
        restored = region.client("eu-2")
        wait_until(lambda: restored.documents.erasure("ann").written_again, "the erasure to be recognized", interval_s=0.2)
        assert said(restored, "ann") == ["I am back"]


def test_an_encrypted_backup_opens_only_with_a_recipients_key(tmp_path, capsys):
    data, file, key = tmp_path / "data", tmp_path / "monday.backup", tmp_path / "key.txt"
    first, second, other = (pyrage.x25519.Identity.generate() for _ in range(3))
    with agent_on(data) as agent, sdk(agent) as sidecar:
        say(sidecar, "ann")
        assert backup("save", file, "--documents", data, "--recipient", first) == 1
        assert backup("save", file, "--documents", data, "--recipient", first.to_public(), "--recipient", second.to_public()) == 0
    assert str(first) not in capsys.readouterr().err
    assert PRIVATE.encode() not in file.read_bytes()
    assert pyrage.decrypt(file.read_bytes(), [first]).startswith(MAGIC)

    key.write_text(f"{other}\n")
    assert backup("verify", file) == backup("verify", file, "--identity", key) == 1
    key.write_text(f"# public key: {second.to_public()}\n{second}\n")
    assert restore(file, tmp_path / "restored", "--identity", key) == 0
    with agent_on(tmp_path / "restored") as agent, sdk(agent) as sidecar:
        assert said(sidecar, "ann") == [PRIVATE]
    file.write_bytes(file.read_bytes()[:-1])
    assert backup("verify", file, "--identity", key) == 1


def test_encryption_hides_no_failure_of_its_source_or_disk():
    def truncated():
        yield b"start"
        raise BackupError("truncated")

    recipients = [pyrage.x25519.Identity.generate().to_public()]
    with pytest.raises(BackupError, match="truncated"):
        encryption.encrypt(truncated(), io.BytesIO(), recipients)
    with pytest.raises(OSError, match="full"):
        encryption.encrypt(iter([b"all"]), Mock(write=Mock(side_effect=OSError("full"))), recipients)


@pytest.mark.slow
def test_a_pending_repeat_survives_in_another_replicas_list(tmp_path):
    file, data = tmp_path / "monday.backup", tmp_path / "restored"
    with agent_on(tmp_path / "eu") as agent, sdk(agent) as sidecar:
        say(sidecar, "ann")
        assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
    with DocumentRegions(tmp_path, "eu", "us", relayed=False) as regions:
        regions.client("eu").documents.erase("ann", wait_s=0, repeat_after_s=3600)
        assert regions.client("eu").documents.erase("nobody", wait_s=BOUND_S).complete
        assert regions.client("us").documents.erasure("ann", wait_s=0).pending
        assert backup("erasures", tmp_path, "--admin", regions.agents["us"].addresses["admin"]) == 0
    assert restore(file, data) == 0
    with agent_on(data) as agent, sdk(agent) as sidecar:
        assert said(sidecar, "ann") == []
        assert sidecar.documents.erasure("nobody", wait_s=BOUND_S).complete
        assert sidecar.documents.erasure("ann", wait_s=0).pending


@pytest.mark.slow
def test_a_listed_repeat_is_carried_out_whether_it_is_due_before_the_restore_or_after(tmp_path):
    file, data = tmp_path / "monday.backup", tmp_path / "data"
    delays = {"ann": 0, "bob": 4}
    with agent_on(data) as agent, sdk(agent) as sidecar:
        for user in delays:
            say(sidecar, user)
        assert backup("save", file, "--admin", agent.addresses["admin"]) == 0
    repeats = {erasures.Erased(user, False): time.time() + delay for user, delay in delays.items()}
    erasures.extend_list(tmp_path, erasures.Installation(repeats=repeats))
    assert restore(file, data, "--force") == 0
    with agent_on(data) as agent, sdk(agent) as sidecar:
        assert said(sidecar, "ann") == []
        assert has_erased(sidecar, "bob")
        assert said(sidecar, "bob") == []


def test_a_plain_copy_from_an_earlier_release_is_restored_with_the_erasures(tmp_path):
    file = tmp_path / "documents.backup"
    with agent_on(tmp_path / "data") as agent, sdk(agent) as sidecar:
        say(sidecar, "ann")
        say(sidecar, "bob")
        sqlite.backup(tmp_path / "data", file)
        assert sidecar.documents.erase("ann", wait_s=BOUND_S).complete
        assert backup("erasures", tmp_path, "--admin", agent.addresses["admin"]) == 0
    assert restore(file, tmp_path / "new") == 0
    with agent_on(tmp_path / "new") as agent, sdk(agent) as sidecar:
        assert (said(sidecar, "ann"), said(sidecar, "bob")) == ([], [PRIVATE])


@pytest.mark.slow
def test_a_backup_of_the_state_saves_the_erasures_of_documents_in_postgresql(tmp_path, tmp_path_factory):
    consensus = {"bind": "127.0.0.1:0", "data": str(tmp_path_factory.mktemp("state")), "bootstrap": ["a"], "voters": 1}
    with PostgresServer() as server:
        sections = {"api": {"listen": "127.0.0.1:0", "timeout": "60s"}, "consensus": consensus, "documents": {"postgres": server.url()}}
        with AgentProcess(clustered("a", loopback_address(), [], **sections)) as agent, sdk(agent) as sidecar:
            assert sidecar.documents.erase("ann", wait_s=BOUND_S).complete
            assert backup("save", tmp_path, "--admin", agent.addresses["admin"]) == 0
    (listed,) = erasures.read_list(tmp_path / erasures.FILE_NAME).values()
    assert [erased.subject for erased in listed.erasures] == ["ann"]
