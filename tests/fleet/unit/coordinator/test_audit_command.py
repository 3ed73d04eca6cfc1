"""`pilotfish audit` on a tampered store and on archives."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from agent.cli.coordinator_client import Coordinator
from agent.cli.main import main
from agent.fleet.coordinator.audit import RECORDS
from agent.fleet.coordinator.audit_archive import Archive
from agent.fleet.coordinator.audit_chain import Record, seal
from agent.fleet.coordinator.config import CoordinatorAudit
from tests.harness.coordinator.api import Replicas

COUNT = 130
Run = Callable[..., tuple[int, str]]


@pytest.fixture
def replicas() -> Iterator[Replicas]:
    with Replicas(anonymous="viewer") as running:
        audit = running.each["a"].context.audit
        for number in range(COUNT):
            running.run(audit.record("ada", "shards.move", f"web-{number}", {"on": "a"}, {"on": "b"}, "hot"))
        yield running


@pytest.fixture
def audit(replicas: Replicas, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    monkeypatch.setenv("PILOTFISH_COORDINATOR", replicas.address())

    def run(*words: str) -> tuple[int, str]:
        code = main(["audit", *words])
        return code, capsys.readouterr().out

    return run


def key(number: int) -> str:
    return f"{RECORDS}{number:012}"


def read(replicas: Replicas, number: int) -> Record:
    entry = replicas.run(replicas.store.get(key(number)))
    return msgspec.json.decode(entry.value, type=Record)


def put(replicas: Replicas, **records: Record) -> None:
    replicas.run(replicas.store.commit({key(int(number[1:])): msgspec.json.encode(record) for number, record in records.items()}))


def test_cli_shows_the_log_and_detects_tampering(replicas: Replicas, audit: Run) -> None:
    code, text = audit("show", "--limit", "3")
    assert code == 0 and "web-129" in text and "web-126" not in text and "hot" in text
    code, text = audit("verify")
    assert code == 0 and f"{COUNT} records" in text
    tip = text.split()[-1]
    assert audit("verify", "--head", tip)[0] == 0
    assert audit("verify", "--head", "0" * 64)[0] == 1
    assert audit("verify", "--head", read(replicas, COUNT - 30).hash)[0] == 0, "more was written since"
    good = {number: read(replicas, number) for number in (5, 6, 7, COUNT)}
    put(replicas, n5=msgspec.structs.replace(good[5], actor="eve"))
    assert audit("verify") == (1, "changed: record 5 was changed after it was written\n")
    put(replicas, n5=good[6], n6=good[5])
    assert audit("verify") == (1, "reordered: record 5 appears after record 6\n")
    put(replicas, n5=good[5], n6=good[6])
    replicas.run(replicas.store.commit({}, [key(7)]))
    assert audit("verify") == (1, "missing: record 7 is missing\n")
    put(replicas, n7=good[7])
    put(replicas, n130=seal(msgspec.structs.replace(good[COUNT], actor="eve")))
    assert audit("verify") == (1, f"changed: record {COUNT}, the last one, is not the one that was written\n")
    replicas.run(replicas.store.commit({}, [key(COUNT)]))
    assert audit("verify") == (1, f"missing: record {COUNT} is missing at the end\n")


def test_growing_log_verifies(replicas: Replicas, audit: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.cli.commands.audit.PAGE", 50)
    get = Coordinator.get

    def busy(self: Coordinator, path: str, kind: type) -> Any:
        found = get(self, path, kind)
        replicas.run(replicas.each["a"].context.audit.record("bob", "shards.move", "web-0"))
        return found

    monkeypatch.setattr(Coordinator, "get", busy)
    code, text = audit("verify")
    assert code == 0, text


def test_archives_and_live_log_form_one_chain(replicas: Replicas, audit: Run, tmp_path: Path) -> None:
    one = replicas.each["a"]
    for folder, keep in (("a", 80), ("b", 20)):  # two replicas that led one after the other
        archive = Archive(one.context.audit, replicas.store, CoordinatorAudit(keep=keep, archive=str(tmp_path / folder)), print)
        while replicas.run(archive.step(None)):
            pass
    files = sorted(str(path) for path in tmp_path.glob("*/*.jsonl"))
    assert len(files) == 2
    assert "20 records" in audit("verify")[1]
    assert "110 records" in audit("verify", *files)[1]
    assert f"{COUNT} records" in audit("verify", "--live", *reversed(files))[1]
    assert audit("verify", "--live", files[0]) == (1, "missing: records 51 to 110 are missing from the given files\n")
    export = tmp_path / "export.jsonl"
    export.write_text(audit("export")[1])
    assert f"{COUNT} records" in audit("verify", *files, str(export))[1]
    export.write_text("{}\n")
    assert audit("verify", str(export))[0] == 2
