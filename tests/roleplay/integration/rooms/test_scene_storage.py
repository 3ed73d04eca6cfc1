"""Where a scene's data lives, and what remains after crashes and expiry."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import httpx
import pytest

from pilotfish import Compacted, Conflict, SceneState, Sidecar, TooLarge, Update
from tests.harness.access import STATE
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("scene_storage")


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    with AgentProcess({**STATE, "documents": {"data": str(tmp_path_factory.mktemp("scenes"))}}) as process:
        yield process


@pytest.fixture
def sidecar(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as client:
        yield client


def keys(sidecar, name):
    return {item.key.decode().removeprefix(f"scenes/{name}/"): item for item in sidecar.kv.scan(f"scenes/{name}/")}


def documents(sidecar, name):
    return {found.id: found.value for found in sidecar.documents.scan("scene-events") if found.id.startswith(name)}


def expire(sidecar, name):
    for key in ("state", "timer"):
        sidecar.kv.delete(f"scenes/{name}/{key}")


def store_in_consensus(sidecar, name, events, first=1):
    """The keys that an agent without documents writes."""
    for sequence, (author, data) in enumerate(events, first):
        event = {"sequence": sequence, "kind": "post", "author": author, "data": data, "next_player": None}
        sidecar.kv.put(f"scenes/{name}/events/{sequence:016d}", json.dumps(event))
    sidecar.kv.put(f"scenes/{name}/state", json.dumps({"format": 1, "sequence": sequence, "players": [], "turn": 0, "turn_s": 0.0}))


@pytest.mark.parametrize("size", [1000, pytest.param(1_000_000, marks=pytest.mark.slow)])
@pytest.mark.slow
def test_consensus_holds_only_small_expiring_keys(sidecar, name, size):
    scene = sidecar.scene(name)
    scene.set_turns([f"player-{number}" for number in range(500)], turn_s=600)
    for _ in range(6):
        scene.post("narrator", "x" * size)
    found = keys(sidecar, name)
    assert found.keys() == {"state", "timer"}
    assert all(item.lease and len(item.value) < 300 for item in found.values())
    assert [len(event.data) for event in scene.history()] == [500] + [size] * 6
    with pytest.raises(TooLarge):
        scene.post("narrator", "x" * 1_100_000)


def test_a_scene_continues_after_its_ordering_state_expired(sidecar, name):
    scene = sidecar.scene(name)
    scene.set_turns(["ranger", "bard"], turn_s=600)
    scene.act("ranger", "draws")
    sidecar.kv.delete(f"scenes/{name}/state")
    assert scene.state() == SceneState(2, ("bard", "ranger"), 2, 600)
    assert scene.act("bard", "sings").sequence == 3
    expire(sidecar, name)
    assert [(event.kind, event.author) for event in scene.history(after=2)] == [("act", "bard"), ("timeout", "ranger")]


@pytest.mark.parametrize("committed", [False, True])
def test_a_crashed_writer_leaves_a_whole_event_or_none(sidecar, name, committed):
    scene = sidecar.scene(name)
    scene.post("narrator", "first")
    head = min(documents(sidecar, name))
    sidecar.documents.document("scene-events", head).update(Update().set("drafts.crashed", {"author": "ann", "data": "interrupted"}))
    if committed:
        before = keys(sidecar, name)["state"].json()
        pointer = {**before, "draft": "crashed", "previous": before["draft"], "order": before["order"] + 1}
        sidecar.kv.put(f"scenes/{name}/state", json.dumps(pointer))
    scene.post("narrator", "last")
    expected = ["first", *["interrupted"] * committed, "last"]
    assert [(event.sequence, event.data) for event in scene.history()] == list(enumerate(expected, 1))


def test_deletion_removes_the_events(sidecar, name):
    scene = sidecar.scene(name)
    for _ in range(3):
        scene.post("ann", "secret")
    scene.delete()
    assert (scene.state(), scene.history()) == (SceneState(), [])
    assert "secret" not in str(documents(sidecar, name))


def test_a_second_scene_of_one_name_does_not_hide_the_first(sidecar, name):
    scene = sidecar.scene(name)
    scene.post("ann", "history")
    expire(sidecar, name)
    store_in_consensus(sidecar, name, [("bob", "through an agent without documents")])
    for operation in (scene.history, scene.upgrade):
        with pytest.raises(Conflict, match="exists twice"):
            operation()
    sidecar.kv.delete_range(f"scenes/{name}/")
    assert [event.data for event in scene.history()] == ["history"]


def test_a_scene_in_consensus_stays_there_until_upgraded(sidecar, name):
    store_in_consensus(sidecar, name, [("ann", number) for number in range(3)], first=2000)
    scene = sidecar.scene(name)
    scene.set_turns(["ann", "bob"], turn_s=600)
    assert keys(sidecar, name)["events/0000000000002003"].json()["next_player"] == "ann"
    with pytest.raises(Compacted):
        scene.history(after=5)
    before = scene.history(), scene.state()
    assert [event.sequence for event in before[0]] == [2000, 2001, 2002, 2003]
    assert (scene.upgrade(), scene.upgrade()) == (True, False)
    assert not any(key.startswith("events/") for key in keys(sidecar, name))
    assert (scene.history(), scene.state()) == before
    assert scene.act("ann", "moves").sequence == 2004


@pytest.mark.parametrize("in_consensus", [False, True])
def test_export_and_erasure_cover_a_users_events_and_scenes(sidecar, name, in_consensus):
    user = f"user-{name}"
    shared, own = sidecar.scene(name), sidecar.scene(f"{user}/dream")
    for scene in (shared, own) if in_consensus else ():
        store_in_consensus(sidecar, quote(scene.name, safe=""), [("narrator", "opening")])
    shared.post(user, "private words")
    shared.post("bob", "public words")
    own.post("narrator", "a dream")
    export = sidecar.documents.export(user)
    found = {document["value"].get("event", {}).get("data") for document in export.documents}
    assert export.complete and found >= {"private words", "a dream"} and "public words" not in found
    assert sidecar.documents.erase(user).complete
    assert [(event.kind, event.author, event.data) for event in shared.history()[-2:]] == [
        ("erased", None, None),
        ("post", "bob", "public words"),
    ]
    assert own.history() == sidecar.documents.export(user).documents == []
    assert own.post(user, "again").sequence == 1


@pytest.mark.slow
def test_erasure_reaches_another_regions_scenes_in_consensus(tmp_path):
    with DocumentRegions(tmp_path, "eu", "us", strong=True) as regions:
        eu, us = regions.client("eu"), regions.client("us")
        store_in_consensus(us, "old", [("ann", "private words")])
        for sidecar in (eu, us):
            sidecar.scene("new").post("ann", "in documents")
        assert [len(sidecar.scene("new").history()) for sidecar in (eu, us)] == [1, 1]
        wait_until(lambda: eu.documents.export("ann").restricted == {"us/scenes in consensus": ["us"]}, "the registration", 120)
        assert "private words" in str(us.documents.export("ann").documents)
        assert eu.documents.erase("ann", wait_s=60).complete
        assert [event.kind for scene in ("old", "new") for event in us.scene(scene).history()] == ["erased"] * 2


@pytest.mark.parametrize("unusual", ["a/b c", "..", "line\nbreak", "é" * 120], ids=range(4))
def test_any_name_works(sidecar, unusual):
    sidecar.scene(unusual).post("a\0b", "🐉 \ud83d \\ud83d")
    assert [(event.author, event.data) for event in sidecar.scene(unusual).history()] == [("a\0b", "🐉 \ufffd \\ud83d")]


def test_requests_are_described_and_checked(agent, name):
    with httpx.Client(base_url=f"http://{agent.addresses['api'][0]}/v1/", trust_env=False, timeout=60) as http:
        described = http.get("openapi.json").json()
        assert "kind" in described["components"]["schemas"]["SceneEvent"]["required"]
        assert "before" in http.get(f"scenes/{name}/events?before=3").json()["detail"]
        assert "data" in http.post(f"scenes/{name}/events", json={"author": "ann"}).json()["detail"]
        assert "player" in http.get(f"scenes/{name}/turn").json()["detail"]
        assert http.get(f"scenes/{name}?scope=global").status_code == 400
        assert http.get(f"scenes/{name}/events?wait=10ms").json() == {"events": [], "more": False, "sequence": 0}


def test_the_guide_runs(agent, monkeypatch, capsys):
    monkeypatch.setenv("PILOTFISH_API", agent.addresses["api"][0])
    for example in re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/scenes.md").read_text(), re.DOTALL):
        exec(example, {})
    assert capsys.readouterr().out.endswith("3 act ranger bard\n")


@pytest.mark.slow
def test_a_global_scene_spans_postgres_owners_and_clients(tmp_path):
    with (
        PostgresServer() as server,
        DocumentRegions(tmp_path, "eu", "eu-2", "us", "us-client", postgres={"eu": server.url()}, strong=True) as regions,
    ):
        views = [regions.enter_context(Sidecar(regions.api(name), timeout_s=60, scope="global")).scene("duel") for name in regions.hosts]
        with ThreadPoolExecutor(4) as pool:
            posted = sorted(
                pool.map(lambda number: views[number % 4].post("narrator", number), range(12)), key=lambda event: event.sequence
            )
        assert [event.sequence for event in posted] == list(range(1, 13))
        assert [view.history() for view in views] == [posted] * 4
        views[3].delete()
        assert [view.history() for view in views] == [[]] * 4
