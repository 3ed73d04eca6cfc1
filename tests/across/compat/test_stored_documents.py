"""Documents, personas, rooms, scenes and backups that a release wrote. Run by `make compat`."""

import json
from pathlib import Path

import httpx
import pytest

from tests.across.compat.builds import CURRENT, Agent, group_configs
from tests.across.compat.test_upgrade import leader
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow

SHEET = {
    "title": {"text": "Ωmega", "rank": 2**53},
    "stats": {"speed": 3},
    "motto": "onward",
    "gold": 12,
    "health": 100,
    "skills": ["bow"],
    "bag": ["rope", 4],
    "diary": "é" * 80,
    "rolls": [78, 79],
}
CHANGES = {
    "stats": {"speed": 4},
    "motto": "home",
    "gold": 10,
    "health": 90,
    "skills": ["net"],
    "bag": [4],
    "diary": "é-é",
    "rolls": [79, 80],
}
SCENE = [[1, "turns", ["first", "second"], "first"], [2, "act", "knock", "second"], [3, "act", "answer", "first"]]


def created(name):
    return {
        "sheets": [SHEET],
        "memories": [["likes tea", 0.75], ["the bridge is out", 0.25]],
        "emotions": {"calm": 0.5},
        "relationships": [{"trust": 0.25}],
        "messages": [["Tea?", None], ["Gladly", "1"]],
        "room": [30_000, "Open", [f"{name}-guest"], {"lamp": "lit"}],
    }


def changed(name):
    return {
        "sheets": [SHEET | CHANGES],
        "memories": [["the bridge is out", 0.25]],
        "emotions": {"calm": 0.75},
        "relationships": [],
        "messages": [["Gladly", "1"]],
        "room": [30_000, "Shut", [f"{name}-guest"], {"lamp": "lit"}],
    }


def play(sdk, agent, action, name="hero"):
    return json.loads(sdk.run(Path(__file__).with_name("released_game.py"), agent.api, action, name))


def pay_once(agent):
    url, operations = f"http://{agent.api}/v1/documents/purses/hero", [{"op": "increment", "path": "coins", "by": 3}]
    with httpx.Client(timeout=60, trust_env=False) as client:
        client.post(url, json={"operations": operations}, headers={"Idempotency-Key": "wage"}).raise_for_status()
        return client.get(url).json()["value"]


def single_agent(directory, **documents):
    (config,) = group_configs(directory, 1)
    return config | {"documents": documents or {"data": str(directory / "documents")}}


def fill(release, agent):
    leader(agent)
    play(release, agent, "create")
    play(release, agent, "open_scene")
    pay_once(agent)


def assert_usable(release, config):
    with Agent(CURRENT, config) as agent:
        leader(agent)
        assert play(CURRENT, agent, "read") == created("hero")
        assert pay_once(agent) == {"coins": 3}
        assert play(CURRENT, agent, "continue_scene") == SCENE
        play(CURRENT, agent, "change")
        assert play(release, agent, "read") == changed("hero")


def test_sqlite_and_backup_survive_upgrade(release, tmp_path):
    config, backup = single_agent(tmp_path / "original"), tmp_path / "release.backup"
    with Agent(release, config) as old:
        fill(release, old)
        release.run("-m", "agent", "backup", "save", backup, "--admin", old.addresses["admin"])
        old.kill()
    assert_usable(release, config)

    restored, file = single_agent(tmp_path / "restored"), tmp_path / "restored.yaml"
    file.write_text(json.dumps(restored))
    CURRENT.run("-m", "agent", "backup", "verify", backup)
    CURRENT.run("-m", "agent", "backup", "restore", backup, "--config", file)
    assert_usable(release, restored)


@pytest.mark.parametrize("storage", ["documents", "consensus", None])
def test_both_sdks_share_a_scene(release, tmp_path, storage):
    with Agent(CURRENT, single_agent(tmp_path) | {"scenes": {"storage": storage}} if storage else group_configs(tmp_path, 1)[0]) as agent:
        leader(agent)
        play(CURRENT, agent, "open_scene")
        assert play(CURRENT, agent, "continue_scene") == SCENE
        assert play(release, agent, "resume_scene") == ["answer", "enter"]
        if storage:
            assert play(CURRENT, agent, "upgrade_scene") == (storage == "consensus")
            assert play(CURRENT, agent, "continue_scene") == [*SCENE, [4, "act", "enter", "second"], [5, "act", "answer", "first"]]
            assert play(release, agent, "resume_scene") == ["answer", "enter", "answer", "enter"]


def test_documents_replicate_between_versions(release, tmp_path):
    regions = DocumentRegions(tmp_path, "eu", "us", relayed=False)
    with Agent(release, regions.config("eu")) as old, Agent(CURRENT, regions.config("us")) as new:
        for name, author, editor in (("north", old, new), ("south", new, old)):
            play(release, author, "create", name)
            wait_until(lambda editor=editor, name=name: play(release, editor, "read", name) == created(name), "the new data")
            play(release, editor, "change", name)
            wait_until(lambda author=author, name=name: play(release, author, "read", name) == changed(name), "the changes")
