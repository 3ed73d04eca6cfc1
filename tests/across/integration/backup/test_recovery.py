"""`pilotfish backup` against real agents that lose all their data."""

import hashlib
import json
import os
import uuid

import pytest

from agent.backup.contents import unpack
from agent.cli.admin_client import Admin
from pilotfish import Sidecar, Update
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.consensus.group import BOUND_S, Client, Group
from tests.harness.consensus.regions import GlobalClient, RegionGroups
from tests.harness.coordinator import etcd
from tests.harness.coordinator.processes import CoordinatorProcess, Coordinators, ask
from tests.harness.wait import wait_until

TOKENS = [{"name": role, "role": role, "sha256": hashlib.sha256(role.encode()).hexdigest()} for role in ("admin", "operator")]


class DocumentGroup(Group):
    def start_with(self, name, own):
        return super().start_with(name, {**own, "documents": {"data": str(self.folders / name / "documents")}})


def backup(*arguments, code=0, **environ):
    done = pilotfish("backup", *map(str, arguments), environ={**os.environ, **environ})
    assert done.returncode == code and "Traceback" not in done.stderr, done.stderr
    return done.stdout + done.stderr


def save(agent, file, *options, code=0):
    return backup("save", file, "--admin", agent.addresses["admin"], *options, code=code)


def save_with_retries(agent, file):
    """An election can fail a single attempt."""
    eventually(lambda: pilotfish("backup", "save", str(file), "--admin", agent.addresses["admin"]).returncode == 0)


def restore(agent, file, *options, code=0):
    return backup("restore", file, "--config", agent.path, *options, code=code)


def eventually(condition):
    return wait_until(condition, "the request to succeed", BOUND_S)


def write(group, name, method, path, body):
    key = str(uuid.uuid4())

    def attempt():
        status, response, _ = Client(group, name).call(method, path, body, Idempotency_Key=key)
        return status < 300 and json.loads(response)

    return eventually(attempt)


def put(group, name, key, value):
    return write(group, name, "PUT", f"/v1/kv/{key}", value)["revision"]


def lock(group, name, key):
    return write(group, name, "POST", f"/v1/locks/{key}", b'{"ttl": "10m"}')["token"]


def lose_everything(group):
    for name in group.running:
        group.agents[name].kill()
        group.wipe(name)


def add_region(realm, name):
    def added():
        pilotfish("consensus", "regions", "add", realm.home[name], "--admin", realm.agents["a"].addresses["admin"])
        return realm.globally(name)["ready"]

    eventually(added)


def files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def set_policy(agent):
    eventually(lambda: ask(agent, "PUT", "/v1/scaling/web", {"max_replicas": 9})[0] == 200)


def policy(agent):
    return eventually(lambda: ask(agent, "GET", "/v1/scaling/web")[1].get("policy"))


@pytest.fixture(scope="module")
def running():
    with DocumentGroup("a", consensus={"voters": 1}) as group:
        put(group, "a", "key", b"saved")
        yield group


def test_total_loss_of_state_and_documents(tmp_path):
    file = tmp_path / "backup"
    with DocumentGroup("a", consensus={"voters": 1}) as group:
        put(group, "a", "key", b"saved")
        lock(group, "a", "held")
        with Sidecar(group.agents["a"].addresses["api"][0]) as sidecar:
            sidecar.documents.document("scenes", "tavern").update(Update().set("title", "Inn"))
        assert "saving documents" in save(group.agents["a"], file)
        assert file.stat().st_mode & 0o777 == 0o600
        assert "state: group main, 1 keys" in backup("verify", file)
        for _ in range(2):  # the same file must give new numbers each time
            revision, token = put(group, "a", "key", b"lost"), lock(group, "a", "later")
            lose_everything(group)
            restore(group.agents["a"], file)
            group.start("a")
            assert eventually(lambda: Client(group, "a").get("key")) == "saved"
            assert put(group, "a", "other", b"new") > revision
            assert lock(group, "a", "held") > token
        with Sidecar(group.agents["a"].addresses["api"][0]) as sidecar:
            assert sidecar.documents.document("scenes", "tavern").get().value == {"title": "Inn"}


def test_documents_are_saved_from_a_directory_in_use(tmp_path):
    config = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path / "data")}}
    (tmp_path / "backups").mkdir()
    with AgentProcess(config) as agent, Sidecar(agent.addresses["api"][0]) as sidecar:
        sidecar.documents.document("scenes", "tavern").update(Update().set("title", "Inn"))
        backup("save", tmp_path / "backups", "--documents", tmp_path / "data")
    (file,) = (tmp_path / "backups").glob("*.backup")
    config["documents"]["data"] = str(tmp_path / "restored")
    (tmp_path / "restore.yaml").write_text(json.dumps({"documents": config["documents"]}))
    backup("restore", file, "--config", tmp_path / "restore.yaml")
    with AgentProcess(config) as agent, Sidecar(agent.addresses["api"][0]) as sidecar:
        assert sidecar.documents.document("scenes", "tavern").get().value == {"title": "Inn"}


@pytest.mark.slow
def test_a_refused_restore_changes_nothing(tmp_path):
    file, damaged = tmp_path / "backup", tmp_path / "damaged"
    with DocumentGroup("a", consensus={"voters": 1}) as group:
        agent = group.agents["a"]
        put(group, "a", "key", b"saved")
        save(agent, file)
        put(group, "a", "key", b"mistake")
        for section in ("state", "documents"):
            assert "in use by a running agent" in restore(agent, file, "--force", "--only", section, code=1)
        agent.kill()
        before = files(group.folders)
        damaged.write_bytes(file.read_bytes().replace(b"saved", b"Saved"))
        assert "checksum mismatch" in backup("verify", damaged, code=1)
        assert "checksum mismatch" in restore(agent, damaged, "--force", code=1)
        assert "already has data" in restore(agent, file, code=1)
        assert "no global state" in restore(agent, file, "--force", "--global", code=1)
        agent.write({key: value for key, value in agent.config.items() if key != "documents"})
        assert "set documents.data" in restore(agent, file, "--force", code=1)
        assert files(group.folders) == before
        restore(agent, file, "--force", "--only", "state")
        assert set(before.values()) <= set(files(group.folders).values())
        group.start("a")
        assert eventually(lambda: Client(group, "a").get("key")) == "saved"


def test_keep_deletes_only_older_backups(running, tmp_path):
    (tmp_path / "mine.backup").touch()
    saved = [save(running.agents["a"], tmp_path, "--keep", 2, "--json").splitlines()[0] for _ in range(3)]
    assert set(map(str, tmp_path.glob("*.backup"))) == {str(tmp_path / "mine.backup"), *(json.loads(line)["file"] for line in saved[1:])}


def test_writes_during_a_download_are_served_but_not_included(running, tmp_path):
    for number in range(24):  # more than the socket buffers hold
        put(running, "a", f"bulk/{number}", bytes(500_000))
    with Admin(running.agents["a"].addresses["admin"]).download("/backup") as response:
        start = response.read(10_000)
        put(running, "a", "key", b"later")
        (tmp_path / "backup").write_bytes(start + response.read())
    with unpack(tmp_path / "backup", lambda kind, size: None) as contents:
        assert len(contents.state.kv.records) == 25
        assert contents.state.kv.records[b"key"].value == b"saved"


def test_a_failed_save_keeps_the_previous_file(tmp_path, tmp_path_factory):
    file, data = tmp_path / "backup", tmp_path_factory.mktemp("documents")
    file.write_bytes(b"previous")
    with AgentProcess({}) as agent:
        assert "nothing to back up" in save(agent, file, code=1)
    with AgentProcess({"documents": {"data": str(data)}, "api": {"listen": "127.0.0.1:0"}}) as agent:
        save(agent, data / "backup")  # moves the write-ahead log into the file
        with (data / "documents.sqlite").open("r+b") as store:
            store.seek(4096)
            store.write(b"\xff" * 40_000)
        assert "cannot copy the document store" in save(agent, file, code=1)
    assert files(tmp_path) == {file: b"previous"}


def test_only_administrators_can_save(tmp_path):
    config = {"documents": {"data": str(tmp_path / "data")}, "api": {"listen": "127.0.0.1:0"}, "access": {"tokens": TOKENS}}
    with AgentProcess(config) as agent:
        command = ("save", tmp_path / "backup", "--admin", agent.addresses["admin"])
        assert ": 401" in backup(*command, code=1)
        assert ": 403" in backup(*command, code=1, PILOTFISH_ACCESS_TOKEN="operator")
        assert "saved" in backup(*command, PILOTFISH_ACCESS_TOKEN="admin")


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "names"), [("fast", "abc"), ("byzantine", "abcd")])
def test_total_loss_in_other_modes(tmp_path, mode, names):
    file = tmp_path / "backup"
    with Group(*names, consensus={"mode": mode, "voters": len(names)}) as group:
        group.wait_for_mode(mode)
        lock(group, "a", "held")
        for name in names:  # without an idempotency key, so that puts can take the fast path
            for number in range(5):
                key = f"{name}{number}"
                eventually(lambda name=name, key=key: Client(group, name).put(key, "saved") == 200)
                file.write_bytes(eventually(lambda: (result := group.agents["b"].call("/backup"))[0] == 200 and result[1]))
                with unpack(file, lambda kind, size: None) as contents:
                    assert key.encode() in contents.state.kv.records
        revision, token = put(group, "a", "a0", b"lost"), lock(group, "a", "later")
        lose_everything(group)
        restore(group.agents["a"], file)
        for name in names:
            group.start(name)
        group.wait_for_voters(*names)
        group.wait_for_mode(mode)
        group.agents["a"].kill()
        assert put(group, "b", "other", b"new") > revision
        assert lock(group, "c", "held") > token
        assert eventually(lambda: Client(group, "c").get("a0")) == "saved"


@pytest.mark.slow
def test_total_loss_of_three_coordinators(tmp_path):
    file = tmp_path / "backup"
    with Coordinators("a", "b", "c", section={"tokens": TOKENS}) as group:
        set_policy(group.agents[group.leader_name()])
        address = group.agents["b"].addresses["coordinator"][0]
        assert "admin" in backup("save", file, "--coordinator", address, code=1, PILOTFISH_TOKEN="operator")
        backup("save", file, "--coordinator", address, PILOTFISH_TOKEN="admin")
        token = lock(group, "a", "job")
        for name in "bc":
            group.agents[name].kill()
            group.wipe(name)
        assert "--stale" in save(group.agents["a"], tmp_path / "stale", code=1)
        save(group.agents["a"], tmp_path / "stale", "--stale")
        lose_everything(group)
        restore(group.agents["a"], file)
        for name in "abc":
            group.start(name)
        group.wait_for_voters("a", "b", "c")
        group.agents["a"].kill()
        leader = group.agents[group.leader_name()]
        assert policy(leader)["max_replicas"] == 9
        assert lock(group, "b", "job") > token
        eventually(lambda: "backup.save" in str(ask(leader, "GET", "/v1/audit")[1]))


@pytest.mark.slow
@pytest.mark.skipif(etcd.BINARY is None, reason=etcd.MISSING)
def test_total_loss_of_etcd(tmp_path):
    file = tmp_path / "backup"
    with etcd.Etcd() as old, CoordinatorProcess({"store": {"kind": "etcd", "endpoints": old.urls}}) as coordinator:
        set_policy(coordinator)
        save(coordinator, file)
        eventually(lambda: ask(coordinator, "PUT", "/v1/scaling/web", {"max_replicas": 3})[0] == 200)
        assert "has other data" in restore(coordinator, file, "--force", code=1)
    with etcd.Etcd() as new:
        coordinator = CoordinatorProcess({"store": {"kind": "etcd", "endpoints": new.urls}})
        coordinator.write()
        for _ in range(2):  # as after an interruption
            restore(coordinator, file)
        with coordinator:
            assert policy(coordinator)["max_replicas"] == 9


@pytest.mark.slow
def test_a_new_etcd_rotates_only_its_own_backups(tmp_path):
    for stores in (1, 2):
        with etcd.Etcd() as server, CoordinatorProcess({"store": {"kind": "etcd", "endpoints": server.urls}}) as coordinator:
            set_policy(coordinator)
            for _ in range(2):
                save(coordinator, tmp_path, "--keep=1")
        assert len(list(tmp_path.glob("*.backup"))) == stores


@pytest.mark.slow
def test_total_loss_of_all_regions(tmp_path):
    with RegionGroups({"eu": ("a",), "us": ("b",)}) as realm:

        def regions(name, *arguments):
            return pilotfish("consensus", "regions", *arguments, "--admin", realm.agents[name].addresses["admin"]).returncode == 0

        put(realm, "b", "key?scope=global", b"saved")
        lock(realm, "b", "held?scope=global")
        for name in "ab":
            put(realm, name, "key", name.encode())
            save_with_retries(realm.agents[name], tmp_path / name)
        revision, token = put(realm, "b", "key?scope=global", b"lost"), lock(realm, "b", "later?scope=global")
        lose_everything(realm)
        assert "'main-us'" in restore(realm.agents["a"], tmp_path / "b", code=1)
        restore(realm.agents["a"], tmp_path / "a", "--global")
        restore(realm.agents["b"], tmp_path / "b")
        for name in "ab":
            realm.start(name)
        eventually(lambda: regions("b", "join", "--yes"))
        add_region(realm, "b")
        for name in "ab":
            assert eventually(lambda name=name: GlobalClient(realm, name).get("key")) == "saved"
            assert eventually(lambda name=name: Client(realm, name).get("key")) == name
        assert put(realm, "b", "key?scope=global", b"new") > revision
        restored_token = lock(realm, "b", "held?scope=global")
        assert restored_token > token

        realm.agents["b"].kill()  # it could have issued tokens that the survivor never saw
        eventually(lambda: regions("a", "recover", "--yes"))
        assert lock(realm, "a", "last?scope=global") > restored_token + 1000


@pytest.mark.slow
def test_a_restored_region_rejoins_the_surviving_global_group(tmp_path):
    with RegionGroups({"eu": ("a",), "us": ("b",), "ap": ("c",)}) as realm:
        put(realm, "c", "key?scope=global", b"old")
        put(realm, "c", "key", b"saved")
        save_with_retries(realm.agents["c"], tmp_path / "backup")
        realm.agents["c"].kill()
        realm.wipe("c")
        put(realm, "a", "key?scope=global", b"new")
        restore(realm.agents["c"], tmp_path / "backup")
        realm.start("c")
        add_region(realm, "c")
        assert eventually(lambda: GlobalClient(realm, "c").get("key")) == "new"
        assert eventually(lambda: Client(realm, "c").get("key")) == "saved"
