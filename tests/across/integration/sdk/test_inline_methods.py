"""Some blocking methods step the asynchronous client in the caller's thread, where an `await` that suspends fails only at run time."""

import ast
from pathlib import Path

import pilotfish
from pilotfish import Sidecar
from pilotfish.portal import Portal
from tests.harness.consensus.group import Group
from tests.harness.state.sidecar import LossyRelay


class ObjectGroup(Group):
    def start_with(self, name, own):
        return super().start_with(name, {**own, "objects": {}})


def inline_methods():
    """The names of the coroutines that the SDK passes to `run_inline`."""
    names = set()
    for path in Path(pilotfish.__file__).parent.glob("sync*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            match node:
                case ast.Call(ast.Attribute(attr="run_inline"), [ast.Call(ast.Attribute(attr=name))]):
                    names.add((path.stem, name))
    return names


def calls(sidecar):
    kv, counter, space = sidecar.kv, sidecar.counter("c"), sidecar.objects.namespace("n")
    return {
        ("sync", "add"): lambda: counter.add() > 0,
        ("sync", "bump"): lambda: counter.bump() is None,
        ("sync", "get"): lambda: counter.get() == 2,
        ("sync", "delete"): lambda: counter.delete() == 2,
        ("sync_kv", "put"): lambda: kv.put("a", "1") is not None,
        ("sync_kv", "get"): lambda: kv.get("a").text == "1",
        ("sync_kv", "cas"): lambda: kv.cas("a", "2", expect="1") is not None,
        ("sync_kv", "range"): lambda: len(kv.range("a").items) == 1,
        ("sync_kv", "snapshot"): lambda: len(kv.snapshot("a").items) == 1,
        ("sync_kv", "count"): lambda: kv.count("a") == 1,
        ("sync_kv", "txn"): lambda: kv.txn([], [], [])["succeeded"],
        ("sync_kv", "delete"): lambda: kv.delete("a"),
        ("sync_kv", "delete_range"): lambda: kv.delete_range("a") == 0,
        ("sync_objects", "status"): lambda: bool(sidecar.objects.status()),
        ("sync_objects", "put"): lambda: space.put("a", 1) is not None,
        ("sync_objects", "get"): lambda: space.get("a").value == 1,
        ("sync_objects", "put_many"): lambda: space.put_many({"b": 2}) is not False,
        ("sync_objects", "get_many"): lambda: len(space.get_many(["a", "b"])) == 2,
        ("sync_base", "find_or_lease"): lambda: space.get_or_load("a", lambda: 0) == 1,
        ("sync_objects", "delete"): lambda: space.delete("a") is not None,
        ("sync_objects", "delete_many"): lambda: space.delete_many(["b"]) is None,
        ("sync_objects", "purge"): lambda: space.purge(everything=True) >= 0,
    }


def test_every_inline_method_runs_also_after_a_broken_connection(monkeypatch):
    inline_runs = []
    run_inline = Portal.run_inline
    monkeypatch.setattr(Portal, "run_inline", lambda portal, work: inline_runs.append(work.__name__) or run_inline(portal, work))
    with ObjectGroup("a") as group:
        group.leader()
        with LossyRelay(group.agents["a"].addresses["api"][0]) as relay, Sidecar(relay.address, timeout_s=30) as sidecar:
            table = calls(sidecar)
            assert table.keys() == inline_methods()
            for breaks in (False, True):
                for name, call in table.items():
                    if breaks:
                        relay.cut()
                    assert call(), name
    assert inline_runs == [name for _, name in table] * 2
