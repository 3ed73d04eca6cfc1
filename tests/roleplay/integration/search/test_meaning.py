"""Search by meaning through a real agent, with an embedding server whose model knows a few synonyms."""

import secrets
import sqlite3
import time
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import openai
import pytest

from agent.cli.commands.documents import _storage_lines
from agent.cli.doctor import dependencies
from agent.roleplay.chat.embeddings.embedder import MISSES_MAX
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.harness.documents.regions import DocumentRegions
from tests.harness.embeddings import EmbeddingServer, embed_concepts
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

CHANGE = "We relocated to Oslo."
QUESTION = "Where do I live?"
ROW_BYTES = 12 + len(embed_concepts(""))


class Owner:
    def __init__(self, agent, sidecar, server, folder):
        self.agent = agent
        self.sidecar = sidecar
        self.server = server
        self.folder = folder
        self.mira = sidecar.persona("mira")

    def import_chat(self, conversation, texts):
        """The persona is the author, since a prompt may quote the user's own statements whatever the question."""
        messages = [{"id": str(number), "author": "mira", "time": 1e9 + number, "content": text} for number, text in enumerate(texts)]
        self.mira.import_messages(conversation, messages, user=conversation.partition("/")[0])

    def status(self):
        return self.agent.get("/status")["documents"]["embeddings"]

    def settle(self):
        wait_until(lambda: not self.status()["pending"], "the embeddings")

    def quoted(self, user, question=QUESTION):
        return [passage.content for passage in self.mira.context(user, question).passages]

    def found(self, user, text):
        return [match.message.content for match in self.sidecar.search_messages(user, text)]

    def vector_count(self):
        self.settle()
        return self.stored_vectors()

    def stored_vectors(self):
        (path,) = self.folder.rglob("documents.sqlite")
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
            select = "SELECT count(*) FROM partition_terms WHERE length(key) = 8 AND length(data) = ?"
            return database.execute(select, [ROW_BYTES]).fetchone()[0]


@contextmanager
def running(folder, server, sections=None, **embeddings):
    """Without `server`, the agent has no embeddings."""
    sections = {"api": {"listen": "127.0.0.1:0", "timeout": "60s"}, "documents": {"data": str(folder)}, **(sections or {})}
    with (
        AgentProcess(server.added_to(sections, **embeddings) if server else sections) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar,
    ):
        yield Owner(agent, sidecar, server, folder)


@pytest.fixture
def server():
    with EmbeddingServer() as started:
        yield started


@pytest.fixture(scope="module")
def model():
    with ScriptedModel() as started:
        yield started


@pytest.fixture(scope="module")
def owner(tmp_path_factory, model):
    with EmbeddingServer() as server, running(tmp_path_factory.mktemp("data"), server, model.sections()) as started:
        yield started


@pytest.fixture
def user():
    return f"user_{secrets.token_hex(4)}"


def test_a_prompt_quotes_what_shares_no_word_with_the_question(owner, model, user):
    owner.import_chat(f"{user}/1", [CHANGE])
    owner.import_chat(f"{user}/2", ["Lovely weather."])
    owner.import_chat("other/1", ["My home is a cave."])
    owner.settle()
    with openai.OpenAI(base_url=f"http://{owner.agent.addresses['api'][0]}/v1", api_key="none") as client:
        client.chat.completions.create(model="mira", user=user, messages=[{"role": "user", "content": QUESTION}])
    assert CHANGE in model.recalled
    assert "weather" not in model.recalled and "cave" not in model.recalled


def test_message_search_ranks_by_words_and_meaning(owner, user):
    for number, text in enumerate(["A fine vessel", "Lovely weather", "A fine boat"]):
        owner.import_chat(f"{user}/{number}", [text])
    owner.mira.add_message(f"guild-{user}", user, "Our ship is leaking badly")
    owner.settle()
    assert owner.found(user, "boat") == ["A fine boat", "A fine vessel", "Our ship is leaking badly"]


def test_recall_and_context_find_memories_by_meaning(owner, user):
    owner.mira.remember("Has a brother", user=user, id=f"{user}/kin", importance=0.1)
    owner.mira.remember("Has a sibling", user="other")
    for number in range(8):
        owner.mira.remember(f"Won race {number}", user=user, importance=0.9)
    owner.settle()
    assert [memory.content for memory in owner.mira.recall(query="family", user=user)] == ["Has a brother"]
    assert owner.mira.context(user, "family").memories[0].content == "Has a brother"
    owner.mira.remember("Owns a boat", user=user, id=f"{user}/kin")
    owner.settle()
    assert not owner.mira.recall(query="family", user=user)
    assert owner.mira.recall(query="ship", user=user)


def test_an_active_users_new_and_edited_messages_are_found(owner, user):
    owner.import_chat(f"{user}/1", ["Lovely weather."])
    assert not owner.quoted(user)
    message_id = owner.mira.add_message(f"{user}/2", "mira", CHANGE)
    owner.settle()
    assert owner.quoted(user) == [CHANGE]
    owner.mira.edit_message(f"{user}/2", message_id, content="A fine vessel.")
    owner.settle()
    assert not owner.quoted(user)
    assert owner.quoted(user, "ship") == ["A fine vessel."]


def test_the_end_of_a_long_message_has_a_vector_of_its_own(owner, user):
    scenery = " ".join(f"Raindrop number{number} hits shutter{number}." for number in range(100))
    owner.import_chat(f"{user}/1", [f"{scenery} {CHANGE}"])
    owner.settle()
    assert owner.found(user, "home")
    assert owner.quoted(user, f"{scenery.replace('number', 'count').replace('shutter', 'roof')} {QUESTION}")
    assert max(len(text.encode()) for text in owner.server.texts) <= 1000


def test_deletion_and_erasure_remove_the_vectors_at_once(tmp_path, server):
    with running(tmp_path, server) as owner:
        for chat in ("ann/1", "ann/2"):
            owner.import_chat(chat, [CHANGE, "Two", "Three"])
        owner.import_chat("bob/long", [f"Line {number}" for number in range(300)])
        for author in ("ann", "cy"):
            owner.mira.add_message("guild", author, f"Hello from {author}")
        for name in ("one", "two"):
            owner.mira.remember("Has a brother", user="ann", id=name)
        assert owner.vector_count() == 310
        assert owner.quoted("ann")
        server.is_responding.clear()
        owner.mira.edit_message("ann/1", "0", content="Never mind")
        removals = [
            (partial(owner.mira.delete_message, "ann/1", "0"), 309),
            (partial(owner.mira.forget, "one"), 308),
            (partial(owner.mira.delete_conversation, "ann/2"), 305),
            (partial(owner.sidecar.documents.erase, "ann"), 301),
            (partial(owner.sidecar.documents.erase, "bob"), 1),
        ]
        for remove, remaining in removals:
            remove()
            assert owner.stored_vectors() == remaining
        server.is_responding.set()
        assert owner.vector_count() == 1
        assert not owner.quoted("ann")


@pytest.mark.parametrize("removal", ["message", "chat", "user"])
def test_a_text_that_goes_while_it_is_embedded_leaves_no_vector(tmp_path, server, removal):
    with running(tmp_path, server) as owner:
        owner.settle()
        server.is_responding.clear()
        owner.import_chat("ann/1", [CHANGE, "Stays"])
        wait_until(lambda: CHANGE in server.texts, "the request")
        if removal == "message":
            owner.mira.delete_message("ann/1", "0")
        elif removal == "chat":
            owner.mira.delete_conversation("ann/1")
        else:
            owner.sidecar.documents.erase("ann")
        server.is_responding.set()
        assert owner.vector_count() == (removal == "message")


def test_retention_drops_only_the_oldest_vector(tmp_path, server):
    with running(tmp_path, server, {"chat": {"messages_max": 3}}) as owner:
        for number in range(6):
            owner.mira.add_message("ann/1", "ann", f"Line {number}")
            assert owner.vector_count() == min(number + 1, 3)
        assert owner.status()["embedded"] == 6


@pytest.mark.slow
def test_earlier_chats_are_embedded_once_for_each_model(tmp_path, server):
    with running(tmp_path, None) as owner:
        owner.import_chat("ann/1", [CHANGE])
        for number in range(100):
            owner.import_chat(f"bob/{number}", [f"Line {number}", f"Reply {number}"])
        assert not owner.quoted("ann") and not server.batches
    for name, embedded in (("first", 201), ("first", 0), ("second", 201)):
        with running(tmp_path, server, model=name) as owner:
            assert owner.vector_count() == 201
            assert owner.status()["embedded"] == embedded
            assert owner.quoted("ann") == [CHANGE]
    assert len(server.batches) < 60
    with running(tmp_path, None) as owner:
        owner.mira.delete_message("ann/1", "0")
        assert owner.stored_vectors() == 200


def test_other_dimensions_count_as_another_model(tmp_path, server):
    with running(tmp_path, server) as owner:
        owner.import_chat("ann/1", [CHANGE])
        owner.settle()
        assert owner.quoted("ann") == [CHANGE]
        server.embed = partial(embed_concepts, dimensions=100)
        assert not owner.quoted("ann")
        wait_until(lambda: owner.quoted("ann") == [CHANGE], "the new vectors")


@pytest.mark.parametrize("fault", ["hung", "failing"])
def test_words_still_match_while_the_server_is_down(tmp_path, server, fault):
    with running(tmp_path, server, wait="90ms") as owner:
        owner.import_chat("ann/1", [CHANGE])
        owner.import_chat("ann/2", ["They live in Bergen."])
        owner.settle()
        if fault == "hung":
            server.is_responding.clear()
        else:
            server.status_for = lambda texts: 503
        for _ in range(10):
            assert owner.quoted("ann") == ["They live in Bergen."]
        assert owner.status()["missed_queries"] == 10
        if fault == "hung":
            assert server.texts.count(QUESTION) <= MISSES_MAX + 2  # the others did not wait
        owner.import_chat("ann/3", ["A new home."])
        if fault == "failing":
            wait_until(lambda: "503" in owner.status()["error"], "the error")
            assert any("FAILING" in line and "pending" in line for line in _storage_lines(owner.agent.get("/status")["documents"]))
        server.status_for = lambda texts: 200
        server.is_responding.set()
        wait_until(lambda: len(owner.quoted("ann")) == 3, "the recovery")
        wait_until(lambda: owner.quoted("ann") and not owner.status()["error"], "the end of the error")


def test_a_refused_text_holds_up_no_other_and_is_not_logged(tmp_path, server):
    server.status_for = lambda texts: 400 if "Poison" in texts else 200
    with running(tmp_path, server) as owner:
        owner.import_chat("ann/1", ["One", "Poison", "", CHANGE])
        assert owner.vector_count() == 2
        assert owner.status()["refused"] == 1
        assert owner.found("ann", "poison") == ["Poison"]
        assert "Poison" not in str(owner.agent.events)


def test_a_long_import_does_not_hold_up_another_user(tmp_path, server):
    with running(tmp_path, server) as owner:
        owner.settle()
        server.is_responding.clear()
        owner.import_chat("bob/1", [f"Line {number}" for number in range(1500)])
        owner.import_chat("ann/1", [CHANGE])
        wait_until(lambda: owner.status()["pending"] >= 2, "the backlog")
        server.is_responding.set()
        assert owner.vector_count() == 1501
        assert server.texts.index(CHANGE) < server.texts.index("Line 1499")


@pytest.mark.slow
def test_postgres_stores_and_removes_vectors(tmp_path, server):
    with ExitStack() as stack:
        database = stack.enter_context(PostgresServer())
        sections = {"documents": {"postgres": database.url()}}
        owner = stack.enter_context(running(tmp_path, server, sections))
        owner.import_chat("ann/1", [*(f"Line {number}" for number in range(1100)), CHANGE])
        owner.import_chat("ann/2", ["A fine vessel"])
        owner.mira.remember("Has a brother", user="ann")
        owner.settle()
        assert owner.found("ann", "home") == [CHANGE]
        assert owner.quoted("ann", "boat") == ["A fine vessel"]
        assert owner.mira.recall(query="family", user="ann")
        owner.mira.delete_message("ann/1", "1100")
        owner.settle()
        assert not owner.found("ann", "home")
        assert owner.status()["embedded"] == 1103
        assert not owner.agent.get("/status")["documents"]["failures"]


@pytest.mark.slow
def test_each_region_embeds_what_both_have_written_and_a_new_owner_goes_on(tmp_path, server):
    sections = server.added_to({"api": {"timeout": "60s"}})
    with (
        PostgresServer() as database,
        DocumentRegions(tmp_path, "eu", "us", "us-2", "us-client", postgres={"us": database.url()}, **sections) as regions,
    ):
        europe, america = (Owner(regions.agents[name], regions.client(name), server, tmp_path / name) for name in ("eu", "us-client"))
        users = [f"user{number}" for number in range(6)]

        def finds(owner, text, expected):
            return all(set(owner.found(user, text)) == expected for user in users)

        for writer, text in ((europe, "A fine vessel"), (america, CHANGE), (europe, "A fine boat")):
            for user in users:
                writer.mira.add_message(f"{user}/1", user, text, id=text)
        for owner in (europe, america):
            wait_until(partial(finds, owner, "ship", {"A fine vessel", "A fine boat"}), "the vectors")
            wait_until(partial(finds, owner, "home", {CHANGE}), "the vectors")
        regions.agents["us-2"].stop()
        for user in users:
            america.mira.add_message(f"{user}/1", user, "My sibling")
        wait_until(partial(finds, america, "family", {"My sibling"}), "the new owner's vectors")
        wait_until(lambda: europe.vector_count() == 4 * len(users), "the other region's vectors")
        america.mira.delete_message(f"{users[0]}/1", CHANGE)
        america.sidecar.documents.erase(users[1])
        wait_until(lambda: europe.stored_vectors() == 4 * len(users) - 5, "the removal")


def test_a_rate_limit_discards_no_vector(tmp_path, server):
    texts = [f"Island number {number}." for number in range(30)]
    paid = []

    def limit(batch):
        if len(server.batches) % 3 == 0:
            return 429
        paid.extend(text for text in batch if text in texts)
        return 200

    server.status_for = limit
    with running(tmp_path, server) as owner:
        owner.import_chat("ann/1", texts)
        assert owner.vector_count() == len(texts) and sorted(paid) == sorted(texts)


def test_late_queries_are_reported_with_a_wait_that_would_work(tmp_path, server):
    server.status_for = lambda texts: time.sleep(0.2) or 200
    with running(tmp_path, server, wait="10ms") as owner:
        wait_until(lambda: owner.quoted("ann") or "suggested_wait" in owner.status(), "the advice")
        assert int(owner.status()["suggested_wait"].removesuffix("ms")) >= 300
        status = owner.status()
        (finding,) = dependencies.documents({"documents": {"error": "", "replicas": [], "embeddings": status}})
        assert f"`chat.embeddings.wait` to {status['suggested_wait']}" in finding.do


def test_ollama_gets_a_local_host_name(tmp_path, server):
    server.is_ollama = True
    with running(tmp_path, server) as owner:
        owner.import_chat("ann/1", [CHANGE])
        owner.settle()
        assert owner.quoted("ann") == [CHANGE]
