"""Only a good backup displaces another, and no command leaves a copy behind."""

import base64
import json
import shutil
import sqlite3
import textwrap
import time
from contextlib import closing

import pyrage
import pytest

from agent.backup import rotation
from agent.runtime import scratch
from tests.across.compat.builds import group_configs
from tests.across.integration.backup.test_privacy import PRIVATE, agent_on, backup, restore, said, say
from tests.harness.access import sdk, send
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.wait import BOUND_S, wait_until

DAMAGE = "UPDATE partition_entries SET data = substr(data, 1, 20) WHERE instr(data, CAST('garbled' AS BLOB))"


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    data = tmp_path_factory.mktemp("original")
    with agent_on(data) as agent, sdk(agent) as sidecar:
        say(sidecar, "ann")
        for text in ("garbled", "anyone"):
            sidecar.persona("mira").add_message("ann/old", "ann", text)
    return data


@pytest.fixture
def data(original, tmp_path):
    return shutil.copytree(original, tmp_path / "data")


@pytest.fixture
def good(data):
    assert save(data) == 0
    (file,) = data.parent.glob("*.backup")
    return file


def save(data, *options):
    return backup("save", data.parent, "--documents", data, "--keep=1", *options)


def change(data, statement):
    with closing(sqlite3.connect(data / "documents.sqlite")) as database, database:
        assert database.execute(statement).rowcount == 1


def test_a_replica_that_is_catching_up_is_refused(data, good):
    change(data, "INSERT INTO flags VALUES ('joining', '')")
    assert save(data) == backup("erasures", data.parent, "--documents", data) == 1
    assert save(data, "--stale") == 0
    assert list(data.parent.glob("*.backup")) == [good]
    assert backup("verify", *data.parent.glob("*.suspect")) == 1


def test_a_store_rotates_its_unlisted_backups(data, good):
    (data.parent / rotation.INDEX).unlink()
    assert save(data) == 0
    assert not good.exists()


def test_a_backup_without_documents_displaces_none_with_them(good, tmp_path):
    (config,) = group_configs(tmp_path, 1)
    with AgentProcess(config) as agent:
        for _ in range(2):
            wait_until(lambda: backup("save", tmp_path, "--admin", agent.addresses["admin"], "--keep=1") == 0, "a backup")
    assert good.exists() and len(list(tmp_path.glob("*.backup"))) == 2


def test_a_new_consensus_group_rotates_only_its_own_backups(tmp_path):
    def run_group(name):
        (config,) = group_configs(tmp_path / name, 1)
        with AgentProcess(config) as agent:
            arguments = "save", tmp_path, "--admin", agent.addresses["admin"], "--keep=1"
            for _ in range(2):
                wait_until(lambda: backup(*arguments) == 0, "a backup")
        return sorted(tmp_path.glob("*.backup"))

    (good,) = run_group("lost")
    good = good.rename(tmp_path / rotation.dated_name(time.time() + 3600))
    new, _ = run_group("new")
    assert good.exists()
    assert run_group("lost")[:-1] == [new]


def test_documents_alone_displace_no_backup_with_state(data, good, tmp_path):
    (config,) = group_configs(tmp_path / "group", 1)
    with AgentProcess(config | {"documents": {"data": str(data)}}) as agent:
        wait_until(lambda: backup("save", tmp_path, "--admin", agent.addresses["admin"], "--keep=1") == 0, "a backup")
        (whole,) = tmp_path.glob("*.backup")
        assert save(data) == save(data) == 0
    assert sorted(tmp_path.glob("*.backup"))[:-1] == [whole]


def test_a_region_displaces_no_backup_of_another(data, good, capsys):
    change(data, "UPDATE replica SET region = 'us'")
    assert save(data) == 0
    assert good.exists() and good.name in capsys.readouterr().err


def test_files_expire_in_the_order_of_saving_whatever_the_clock(data, monkeypatch):
    names = [rotation.dated_name(clock) for clock in (9000, 10, 20)]
    for name in names:
        monkeypatch.setattr(rotation, "dated_name", lambda now, name=name: name)
        assert save(data, "--keep=2") == 0
    assert sorted(file.name for file in data.parent.glob("*.backup")) == names[1:]


def test_unrecorded_files_expire_one_at_a_time(data, good):
    older = [shutil.copy(good, good.with_name(rotation.dated_name(clock))) for clock in (10, 20)]
    assert save(data, "--keep=3") == 0
    assert [file.exists() for file in (*older, good)] == [False, True, True]


def test_an_encrypted_file_expires_only_if_its_source_is_recorded(data):
    recipient = f"--recipient={pyrage.x25519.Identity.generate().to_public()}"
    assert save(data, recipient) == save(data, recipient) == 0
    (file,) = data.parent.glob("*.backup")
    (data.parent / rotation.INDEX).write_text("{")
    assert save(data, recipient) == 0
    assert file.exists()


def test_a_restored_store_leaves_an_unnamed_erasure_to_the_others(data, good, tmp_path):
    other = tmp_path / "other"
    with agent_on(other) as agent, sdk(agent) as sidecar:
        say(sidecar, "bob")
        assert backup("save", tmp_path / "other.file", "--documents", other) == 0
    (tmp_path / "erasures.jsonl").write_text(json.dumps({"subject": "ann", "time": time.time()}) + "\n")  # as 0.6 wrote it
    assert restore(tmp_path / "other.file", other, "--force") == 0
    with agent_on(other) as agent, sdk(agent) as sidecar:
        assert said(sidecar, "bob") == [PRIVATE]
        assert backup("erasures", tmp_path, "--admin", agent.addresses["admin"]) == 0
    assert restore(good, data, "--force") == 0
    assert PRIVATE.encode() not in (data / "documents.sqlite").read_bytes()


@pytest.mark.parametrize("is_listed", [True, False])
def test_a_new_store_rotates_only_its_own_backups(data, good, is_listed):
    if not is_listed:
        (data.parent / rotation.INDEX).unlink()
    shutil.rmtree(data)
    with agent_on(data) as agent, sdk(agent) as sidecar:
        assert save(data) == 0
        say(sidecar, "bob")
        assert save(data) == 0
    assert good.exists() and len(list(data.parent.glob("*.backup"))) == 2


def test_damage_is_named_and_affects_only_its_document(data, good, capsys):
    change(data, DAMAGE)
    assert save(data) == save(data) == 1
    (suspect,) = data.parent.glob("*.suspect")
    assert backup("verify", good) == 0
    assert "encrypted: no" in capsys.readouterr().out
    assert backup("verify", suspect) == 1
    assert "ann/old" in capsys.readouterr().err
    assert restore(suspect, data, "--force") == 0
    with agent_on(data) as agent, sdk(agent) as sidecar:
        agent.expected_errors = ("DecodeError",)
        assert said(sidecar, "ann") == [PRIVATE]
        status, context = send(agent, "", "POST /v1/personas/mira/context", {"user": "ann", "query": "told anyone", "bytes": 2000})
        assert status == 200 and PRIVATE in str(context)
        assert "ann/old" in str(agent.get("/status")["documents"]["failures"])


def test_no_erasure_is_complete_while_a_replaced_store_exists(data, good):
    assert restore(good, data, "--force") == 0
    (copy,) = data.glob("replaced-*")
    with agent_on(data) as agent, sdk(agent) as sidecar:
        report = sidecar.documents.erase("ann", wait_s=BOUND_S)
        assert (report.complete, report.pending) == (False, [])
        assert [name.partition(" at ")[0] for name in report.replaced_stores] == [str(copy)]
        done = pilotfish("documents", "erasure", "ann", "--api", agent.addresses["api"][0])
        assert done.returncode == 1 and f"delete {copy}" in done.stderr
        shutil.rmtree(copy)
        wait_until(lambda: sidecar.documents.erasure("ann").complete, "the report", interval_s=0.2)


def test_a_save_deletes_what_a_killed_one_left_but_spares_a_running_one(data):
    with scratch.directory(data.parent) as running:
        shutil.copytree(data, data.parent / f"{scratch.PREFIX}killed")
        assert save(data) == 0
        assert list(data.parent.glob(f"{scratch.PREFIX}*")) == [running]


def test_declared_indexes_follow_a_replayed_erasure(tmp_path):
    data, file = tmp_path / "data", tmp_path / "monday.backup"
    documents = {"data": str(data), "collections": {"players": {"indexes": ["town"]}}}
    config = {"api": {"listen": "127.0.0.1:0"}, "documents": documents}
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        for user in ("ann", "bob"):
            sidecar.documents.document("players", user).put({"town": f"{user}sville"})
        assert backup("save", file, "--documents", data) == 0
        sidecar.documents.erase("ann")
    assert restore(file, data, "--force") == 0
    assert b"annsville" not in (data / "documents.sqlite").read_bytes()
    with AgentProcess(config) as agent, sdk(agent) as sidecar:
        assert [found.id for found in sidecar.documents.query("players", {"town": "bobsville"})] == ["bob"]


def test_an_armored_file_opens_with_one_of_several_kinds_of_key(good, tmp_path, capsys):
    identity = pyrage.x25519.Identity.generate()
    encoded = base64.b64encode(pyrage.encrypt(good.read_bytes(), [identity.to_public()])).decode()
    good.write_text(f"-----BEGIN AGE ENCRYPTED FILE-----\n{textwrap.fill(encoded, 64)}\n-----END AGE ENCRYPTED FILE-----\n")
    (tmp_path / "keys").write_text(f"AGE-SECRET-KEY-PQ-1QQQQ\n{identity}\n")
    assert backup("verify", good, "--identity", tmp_path / "keys") == 0
    assert "encrypted: yes" in capsys.readouterr().out
