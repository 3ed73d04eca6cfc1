"""Configuration, strong consistency within one region, similarity recall, and the manual's examples."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from agent.cli.main import main
from pilotfish import CompareFailed, InvalidRequest, OutcomeUnknown, Sidecar, Unavailable, Update
from tests.harness.agent import AgentProcess
from tests.harness.documents.regions import CONSENSUS_PORT, DocumentRegions, impatiently

GUIDES = Path(__file__).parents[4] / "docs" / "guides"


def standalone(directory, chat=None, **settings):
    return AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(directory), **settings}, "chat": chat or {}})


@pytest.mark.parametrize(
    ("section", "message"),
    [
        ("{}", "expected one of `data` and `postgres`"),
        ("{postgres: 'hunter2 nonsense'}", "expected a connection string"),
        ("{data: d, bind: '127.0.0.1:7000'}", "needs `cluster`"),
        ("{data: d, collections: {a/b: {}}}", "letters, digits"),
        ("{data: d, collections: {a: {fallback: strong}}}", "no stronger than causal"),
        ("{data: d, collections: {a: {resolvers: {f: 'missing:resolve'}}}}", "No module named"),
        ("{data: d, collections: {a: {indexes: [[a, a]]}}}", "1 to 4 different fields"),
        ("{data: d, collections: {a: {indexes: [a..b]}}}", "found 'a..b', expected 1 to 16 names"),
    ],
)
def test_invalid_settings_are_explained(tmp_path, capsys, section, message):
    (tmp_path / "agent.yaml").write_text(f"documents: {section}\n")
    assert main(["check", "--config", str(tmp_path / "agent.yaml")]) != 0
    output = "".join(capsys.readouterr())
    assert message in output and "hunter2" not in output


def test_text_in_any_script_counts_by_its_size_in_utf8(tmp_path):
    text = "ж" * 500_000  # as escapes, it exceeds a request's 2 MiB
    with standalone(tmp_path) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        mira = sidecar.persona("mira")
        mira.add_message("ann/chat", "ann", text)
        mira.add_message("ann/chat", "ann", "A letter", payload={"role": "user", "content": text})
        plain, letter = mira.history("ann/chat")
        assert plain.content == letter.payload["content"] == text
        sidecar.documents.document("notes", "ann").put({"text": text})
        with pytest.raises(InvalidRequest):
            mira.add_message("ann/chat", "ann", "half an emoji: \ud83d")


def test_watch_can_skip_earlier_deletions(tmp_path):
    with standalone(tmp_path) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar:
        documents = sidecar.documents
        closed, running = (documents.document("lobbies", name) for name in ("eu/closed", "eu/running"))
        closed.put({"players": 2})
        closed.delete()
        running.put({"players": 1})
        assert next(documents.watch("lobbies")).id == "eu/closed"
        assert [lobby.id for lobby in documents.scan("lobbies")] == ["eu/running"]
        watch = documents.watch("lobbies", skip_deleted=True)
        assert next(watch).value == {"players": 1}
        running.delete()
        deletion = next(watch)
        assert (deletion.id, deletion.value) == ("eu/running", None)


def test_guide_examples_run(tmp_path, monkeypatch):
    with standalone(tmp_path, collections={"players": {"indexes": ["score", ["guild", "score"]]}}) as agent:
        monkeypatch.setenv("PILOTFISH_API", agent.addresses["api"][0])
        for page in ("documents.md", "personas.md", "chat.md", "turns.md", "usage.md", "live-connection.md"):  # with one store
            examples = re.findall(r"```python\n(.*?)```", (GUIDES / page).read_text(encoding="utf-8"), re.DOTALL)
            assert examples
            exec("\n".join(examples), {})


class ConsensusRegion(DocumentRegions):
    def config(self, name):
        member = {"bootstrap": ["eu"], "voters": 1, "memory": True} if name == "eu" else {"role": "client"}
        return super().config(name) | {"consensus": {"bind": f"{self.hosts[name]}:{CONSENSUS_PORT}", **member}}


def test_strong_reads_and_conditions_see_the_latest_write(tmp_path):
    with ConsensusRegion(tmp_path, "eu", "eu-2") as region:

        def document(agent, timeout_s=30.0, **options):
            return region.client(agent, timeout_s).documents.document("c", "d", consistency="strong", **options)

        document("eu-2").update(Update().set("n", 1))
        assert document("eu").get().value == {"n": 1}
        region.cut()
        with pytest.raises((Unavailable, OutcomeUnknown), match="a second replica must store the write"):
            impatiently(lambda: document("eu", 1.0).update(Update().set("n", 2)))
        assert document("eu-2").get().value == {"n": 1}
        assert impatiently(lambda: document("eu", 2.0, fallback="eventual").update(Update().set("n", 2))).degraded
        region.heal()
        assert document("eu").get().value == {"n": 2}
        assert document("eu-2").get().value == {"n": 2}

        def buy(agent):
            with suppress(CompareFailed):
                return document(agent).update(Update().require("gold", at_least=3).increment("gold", -3))

        document("eu").patch({"gold": 10})
        with ThreadPoolExecutor(8) as pool:  # two replicas, each of which could afford three purchases
            assert sum(map(bool, pool.map(buy, ["eu", "eu-2"] * 4))) == 3
        assert document("eu-2").get().value == {"n": 2, "gold": 1}


@pytest.mark.slow
def test_similarity_recall(tmp_path):
    with standalone(tmp_path, chat={"qdrant": "local"}) as agent, Sidecar(agent.addresses["api"][0], timeout_s=30) as sidecar:
        persona = sidecar.persona("mira")
        sidecar.persona("other").remember("foreign", embedding=[1, 0], lore=True)
        for name, embedding in (("east", [1, 0]), ("between", [3, 4]), ("north", [0, 1]), ("longer", [1, 0, 0]), ("plain", None)):
            persona.remember(name, id=name, embedding=embedding, user="ann" if name == "east" else None, lore=name != "east")
        recalled = persona.recall(2, embedding=[2, 0], user="ann", lore=True)
        assert [(memory.id, round(memory.score, 3)) for memory in recalled] == [("east", 1), ("between", 0.6)]
        persona.remember("moved", id="between", embedding=[-1, 0], lore=True)
        assert sidecar.documents.erase("ann", wait_s=60).complete
        assert [memory.content for memory in persona.recall(embedding=[2, 0], user="ann", lore=True)] == ["north", "moved"]
        assert persona.recall(embedding=[1]) == []
