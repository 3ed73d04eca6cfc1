"""Documents and personas behave the same on SQLite and PostgreSQL, through a real agent and the SDK."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from random import Random
from urllib.parse import quote

import jsonschema
import pytest
from openapi_spec_validator import validate

from agent.cli import http_client
from agent.cli.main import main
from pilotfish import CompareFailed, Conflict, InvalidRequest, Sidecar, TooLarge, Update
from tests.harness.agent import AgentProcess
from tests.harness.budget import examples
from tests.harness.net.addresses import loopback_address
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until


class Store(ExitStack):
    def start(self):
        self.agent = self.enter_context(AgentProcess({"api": {"listen": self.api}, "documents": self.settings}))

    def call(self, method, path, body=None, headers=None):
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        with http_client.request(self.api, method, f"/v1/{path}", data, headers or {}, timeout_s=30) as response:
            return response.status, json.loads(response.read())


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def store(request, tmp_path_factory):
    with Store() as store:
        store.api = f"{loopback_address()}:15030"
        store.settings = {"document_bytes_max": "100kB", "personas": {"memories_max": 3, "messages_max": 3}}
        if request.param == "sqlite":
            store.settings["data"] = str(tmp_path_factory.mktemp("documents"))
        else:
            store.settings["postgres"] = store.enter_context(PostgresServer()).url()
        store.start()
        yield store
        assert store.agent.metric("pilotfish_documents_storage_errors_total") == 0, store.agent.stderr


@pytest.fixture
def sidecar(store):
    with Sidecar(store.api, timeout_s=30) as sidecar:
        yield sidecar


@pytest.fixture
def document(sidecar, request):
    return sidecar.documents.document("tests", request.node.name)


def test_fields_keys_and_watches_survive_a_crash(store, sidecar):
    document = sidecar.documents.document("crash", "one")
    update = Update().set("a.b", {"big": 2**70, "none": None, "nul": "\0"}).set(["dotted.name"], 1.5).add("tags", "x").add("tags", "x")
    document.update(update.append("log", 1).append("log", 2).splice_text("text", insert="A😀B").splice_list("list", insert=[1, [2]]))
    retried = "POST", "documents/crash/one", {"operations": [{"op": "increment", "path": "n"}]}, {"Idempotency-Key": "k"}
    first = store.call(*retried)
    watch = document.watch()
    before = next(watch).value
    store.agent.kill()
    store.start()
    assert store.call(*retried) == first
    assert store.call("DELETE", "documents/crash/one", None, retried[3])[1]["error"] == "idempotency_mismatch"
    expected = {"a": {"b": {"big": 2**70, "none": None, "nul": "\0"}}, "dotted.name": 1.5, "tags": ["x"], "n": 1}
    assert document.get().value == before == {**expected, "log": [1, 2], "text": "A😀B", "list": [1, [2]]}
    document.delete()
    assert next(watch).value is None


def test_failed_update_changes_nothing(document):
    document.update(Update().set("name", "old"))
    with pytest.raises(Conflict, match="name is a register, not a counter"):
        document.update(Update().set("name", "new").increment("name"))
    with pytest.raises(Conflict, match="beyond the length"):
        document.update(Update().remove("name").splice_text("text", 1, insert="x"))
    with pytest.raises(TooLarge):
        document.update(Update().set("name", "x" * 200_000))
    document.update(Update().set("other", 1))
    assert document.get().value == {"name": "old", "other": 1}


def test_deleted_document_starts_empty(document):
    update = Update().increment("n").splice_text("text", insert="a")
    document.update(update)
    document.delete()
    assert document.get() is None
    document.update(update)
    assert document.get().value == {"n": 1, "text": "a"}


def test_concurrent_writers_read_their_writes(document):
    def write(number):
        document.update(Update().increment("n").add("seen", number))
        return number in document.get().value["seen"]

    with ThreadPoolExecutor(8) as pool:
        assert all(pool.map(write, range(40)))
    assert document.get().value["n"] == 40


@pytest.mark.parametrize("level", ["eventual", "causal", "bounded", "strong"])
def test_single_replica_meets_every_level(sidecar, level):
    document = sidecar.documents.document("levels", level, consistency=level)
    assert document.update(Update().set("a", 1)).consistency == document.get().consistency == level


def test_listing_pages_and_watch_resumes(store, sidecar):
    documents, names = sidecar.documents, ["a/b", "..", "O'Brien %s ?#", "日本\u3000語", "👩\u200d🚀"]
    for name in names:
        documents.document("pages", name).update(Update().set("name", name))
    assert [snapshot.id for snapshot in documents.scan("pages")] == names
    page = store.call("GET", "documents/pages?limit=4")[1]
    last = next(documents.watch("pages", after=page["cursor"]))
    assert page["more"] and last.id == names[4]
    assert next(documents.watch("pages", after="0123456789ab.99")).id == names[0]  # another replica's cursor
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(next, documents.watch("pages", after=last.cursor))
        documents.document("pages", "..").delete()
        assert (waiting.result().id, waiting.result().value) == ("..", None)


def test_persona_retention_and_recall(sidecar):
    persona = sidecar.persona("keeper")
    for name, importance in (("vital", 1), ("trivial", 0), ("older", 0.5), ("newer", 0.5)):
        persona.remember(name, id=name, importance=importance, user="ann" if name == "older" else None)
        persona.add_message("inn", "ann", name)
    assert [memory.id for memory in persona.recall()] == ["vital", "newer", "older"]
    assert [memory.id for memory in persona.recall(user="ann")] == ["older"]
    persona.forget("vital")
    assert [memory.id for memory in persona.recall(1)] == ["newer"]
    assert [message.content for message in persona.history("inn")] == ["trivial", "older", "newer"]
    assert next(persona.watch_history("inn"))[-2:] == persona.history("inn", 2)
    with pytest.raises(InvalidRequest, match="qdrant"):
        persona.recall(embedding=[1.0])


def test_full_persona_still_learns_about_a_new_user(sidecar):
    persona = sidecar.persona("host-of-many")
    for number in range(3):
        persona.remember(f"ann {number}", importance=0.9 - number / 10, user="ann")
    persona.remember("My name is Bo", importance=0.1, user="bo")
    assert [memory.content for memory in persona.recall()] == ["ann 0", "ann 1", "My name is Bo"]


def test_message_is_edited_in_place_and_history_pages(sidecar):
    persona = sidecar.persona("editor")
    for name in "abc":
        persona.add_message("inn", "editor", f"old {name}", id=name, user="guest" if name == "b" else None)
    before = persona.history("inn")
    persona.add_message("inn", "editor", "new", id="b")
    assert persona.history("inn") == [before[0], replace(before[1], content="new"), before[2]]
    assert [[message.id for message in persona.history("inn", 1, before=name)] for name in "cba"] == [["b"], ["a"], []]
    with pytest.raises(Conflict, match="another author"):
        persona.add_message("inn", "ann", "forged", id="b")
    with pytest.raises(Conflict, match="not in this conversation"):
        persona.history("inn", before="z")
    sidecar.documents.erase("guest")
    assert [message.id for message in persona.history("inn")] == ["a", "c"]


def test_conditions_guard_writes_and_reads(store, document):
    document.update(Update().increment("gold", 10).append("log", 1), if_absent=True)
    first = document.get()
    document.update(Update().increment("gold", -7), if_match=first.etag)
    for refused in (
        lambda: document.update(Update().increment("gold", -7), if_match=first.etag),
        lambda: document.update(Update().increment("gold"), if_absent=True),
        lambda: document.delete(if_match=first.etag),
    ):
        with pytest.raises(CompareFailed):
            refused()
    current, path = document.get(), f"/v1/documents/tests/{quote(document.id)}"
    assert current.value == {"gold": 3, "log": [1]}
    for header, tag, status in (("If-None-Match", current.etag, 304), ("If-None-Match", first.etag, 200), ("If-Match", first.etag, 412)):
        with http_client.request(store.api, "GET", path, None, {header: tag}, timeout_s=30) as response:
            assert response.status == status and (status == 412 or response.headers["ETag"] == current.etag)
    assert store.call("POST", "personas/p/emotions", {"changes": {"joy": 1}}, {"If-Match": "*"})[0] == 400
    document.delete(if_match=current.etag)
    assert document.get() is None


def test_document_expires(sidecar):
    kept, brief = (sidecar.documents.document("guests", name) for name in ("kept", "brief"))
    kept.update(Update().set("n", 1), ttl_s=3600)
    kept.update(Update().set("m", 2))
    assert sidecar.documents.export("kept").documents[0]["value"] == kept.get().value == {"n": 1, "m": 2}
    brief.update(Update().increment("n"), ttl_s=0.05)
    assert next(snapshot for snapshot in brief.watch() if snapshot.value is None).id == "brief"
    wait_until(lambda: not sidecar.documents.export("brief").documents, "the deletion")
    brief.update(Update().increment("n", 5), if_absent=True)
    assert {snapshot.id: snapshot.value for snapshot in sidecar.documents.scan("guests", prefix="br")} == {"brief": {"n": 5}}


def test_time_to_live_is_kept_until_removed(store):
    update = {"operations": [{"op": "set", "path": "n", "value": 1}]}
    for query, expires in (("?ttl=1h", True), ("", True), ("?ttl=none", False)):
        assert store.call("POST", f"documents/guests/ann{query}", update)[0] == 200
        assert ("expires_at" in store.call("GET", "documents/guests/ann")[1]) == expires
    assert [store.call("POST", f"documents/guests/ann?ttl={ttl}", update)[0] for ttl in ("0", "", "soon", "-1s")] == [400] * 4


def test_unknown_parameters_are_named(store):
    with http_client.request(store.api, "GET", "/v1/documents/guests?limit=1&sort=name&a%0d%0ab=1", None, {}, timeout_s=30) as response:
        assert (response.status, response.headers["Pilotfish-Ignored-Parameters"]) == (200, "a%0D%0Ab, sort")
    assert "sort" in wait_until(lambda: store.agent.event("parameters_ignored"), "the warning")["parameters"]


def test_erasure_matches_whole_names(sidecar):
    for name in ("eve", "evelyn"):
        sidecar.persona(name).remember("a memory")
        sidecar.persona("host").relate(name, {"trust": 0.5})
    exported = {document["id"]: document["value"] for document in sidecar.documents.export("eve").documents}
    assert exported.keys() == {"eve/memories", "host"} and exported["host"] == {"relationships": {"eve": {"trust": 0.5}}}
    assert sidecar.documents.erase("eve").complete
    assert sidecar.persona("host").relationships() == {"evelyn": {"trust": 0.5}}
    assert [len(sidecar.persona(name).recall()) for name in ("eve", "evelyn")] == [0, 1]


def test_bad_requests_are_refused(store):
    for path in (
        "_erasures/a",
        "c/",
        "c/%00",
        "c/%FF",
        "c/" + "x" * 513,
        "c/d?level=all",
        "c/d?session=x",
        "c?after=x",
        "c/d?fallback=strong",
    ):
        assert store.call("GET", f"documents/{path}")[0] == 400, path
    for value in (b"[" * 100 + b"]" * 100, b"[" * 100_000, b"1e999", b'"\\ud800"', b'"\xff"'):
        assert store.call("POST", "documents/c/d", b'{"operations": [{"op": "set", "path": "a", "value": %s}]}' % value)[0] == 400


def test_fuzzed_operations_never_fail_internally(store):
    random = Random(0)
    values = (None, True, -1, 0, 1, 2**53, 2**64, 1e308, "", "\0", "a", [], [None], {})
    arguments = {"set": "value", "increment": "by min max", "add": "value", "append": "value keep", "remove": ""}
    arguments |= dict.fromkeys(("splice_text", "splice_list"), "index delete insert")
    for _ in range(examples(750)):
        op = random.choice(list(arguments))
        operation = {name: random.choice(values) for name in arguments[op].split() if random.random() < 0.6}
        operation |= {"op": op, "path": random.choice((op, op, op, "a", "a.b", "a..b", [], ["\0"]))}
        assert store.call("POST", "documents/fuzz/one", {"operations": [operation]})[0] in (200, 400, 409), operation
    assert store.call("GET", "documents/fuzz/one")[0] == 200


@pytest.mark.slow
def test_openapi_description_is_valid(store):
    validate(store.call("GET", "openapi.json")[1])


def test_responses_match_the_openapi_description(store):
    description = store.call("GET", "openapi.json")[1]
    bodies = {
        "{id}": {"operations": [{"op": "increment", "path": "n"}]},
        "documents": {"format": 2},
        "memories": {"content": "text"},
        "emotions": {"changes": {"joy": 1}},
        "relationships": {"user": "ann", "changes": {"trust": 1}},
        "messages": {"conversation": "x", "author": "ann", "content": "text"},
    }
    for method in ("post", "get", "delete"):
        for path, operations in description["paths"].items():
            if method in operations and path.split("/")[2] in ("documents", "personas", "subjects", "replicas"):
                target = path[4:].format(collection="x", id="x", name="x") + "?conversation=x&id=x"
                status, body = store.call(method.upper(), target, bodies.get(path.split("/")[-1]) if method == "post" else None)
                needs_cluster = (method, path) == ("post", "/v1/documents") and "postgres" in store.settings
                assert status == (404 if "replicas" in path or "erasure" in path else 409 if needs_cluster else 200), (path, body)
                schema = operations[method]["responses"][str(status)]["content"]["application/json"]["schema"]
                jsonschema.validate(body, {**schema, "components": description["components"]})


def test_command_line(store, capsys, tmp_path):
    def run(*arguments):
        return main(["documents", *arguments, "--api", store.api]), "".join(capsys.readouterr())

    assert run("set", "cli", "kim", "name", "Kim")[0] == run("update", "cli", "kim", '[{"op": "increment", "path": "n"}]')[0] == 0
    assert json.loads(run("get", "cli", "kim")[1])["value"] == json.loads(run("list", "cli")[1])["value"] == {"name": "Kim", "n": 1}
    assert "Kim" in run("export", "kim")[1] and "cli" in run("status")[1]
    assert run("erase", "kim")[0] == run("erasure", "kim")[0] == 0
    assert run("get", "cli", "kim") == (1, "pilotfish documents get: document cli/kim does not exist\n")
    if data := store.settings.get("data"):
        backup = str(tmp_path / "backup")
        assert main(["documents", "backup", data, backup]) == main(["documents", "restore", backup, str(tmp_path / "new")]) == 0
        assert main(["documents", "restore", backup, data]) == 1
        assert "in use by a running agent" in capsys.readouterr().err
