"""Documents behave the same on SQLite and PostgreSQL, through a real agent and the SDK."""

import json
from concurrent.futures import ThreadPoolExecutor
from random import Random
from urllib.parse import quote

import jsonschema
import pytest
from openapi_spec_validator import validate

from agent.cli import http_client
from agent.cli.main import main
from pilotfish import CompareFailed, Conflict, InvalidRequest, Sidecar, TooLarge, Update
from tests.harness.budget import examples
from tests.harness.documents.stores import ENGINES, running_store
from tests.harness.wait import wait_until

SETTINGS = {
    "document_bytes_max": "100kB",
    "collections": {"x": {"indexes": ["n"]}, "players": {"indexes": ["score", ["guild", "stats.level"], "tags"]}},
}


@pytest.fixture(scope="module", params=ENGINES)
def store(request, tmp_path_factory):
    with running_store(request.param, tmp_path_factory.mktemp("documents"), **SETTINGS) as store:
        yield store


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


def test_idempotency_keys_are_per_collection(store, sidecar):
    def increment(collection):
        body = {"operations": [{"op": "increment", "path": "n"}]}
        return store.call("POST", f"documents/{collection}/twin", body, {"Idempotency-Key": "shared"})

    first = {collection: increment(collection) for collection in ("gold", "silver")}
    store.agent.kill()  # from here on, the agent finds the key in the database
    store.start()
    first["copper"] = increment("copper")
    for collection, response in first.items():
        assert increment(collection) == response
        assert sidecar.documents.document(collection, "twin").get().value == {"n": 1}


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


def test_listing_pages_and_watch_resumes(store, sidecar, monkeypatch):
    monkeypatch.setattr("pilotfish.documents.SCAN_PAGE", 2)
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


def test_purchase_needs_enough_gold(document):
    def buy(item, price):
        document.update(Update().require("gold", at_least=price).require("items", lacks=item).increment("gold", -price).add("items", item))

    document.put({"gold": 10, "items": ["map"], "profile": {"vip": True}})
    buy("sword", 7)
    for item, price, reason in (("castle", 500, "gold at_least 500"), ("sword", 1, "items lacks")):
        with pytest.raises(CompareFailed, match=reason):
            buy(item, price)
    assert document.get().value == {"gold": 3, "items": ["map", "sword"], "profile": {"vip": True}}
    passing = [("profile.vip", {"equals": True}), ("debt", {"exists": False, "at_most": 0}), ("items", {"contains": "map"})]
    failing = [("profile.vip", {"equals": 1}), ("debt", {"equals": None}), ("items", {"at_least": 0}), ("gold.x", {"exists": True})]
    for path, tests in passing:
        document.update(Update().require(path, **tests).increment("checks"))
    for path, tests in failing:
        with pytest.raises(CompareFailed):
            document.update(Update().require(path, **tests).increment("checks"))
    with pytest.raises(InvalidRequest, match="expected one of"):
        document.update(Update().require("gold").increment("checks"))
    assert document.get().value["checks"] == 3


def test_plain_json_replaces_and_merges(store, sidecar, document):
    document.update(Update().increment("visits", 2).append("log", 1).set("old", {"a": 1, "b": 2}))
    document.patch({"old": {"a": None, "c": {"d": None}}, "new": {"": 1}})
    assert document.get().value == {"visits": 2, "log": [1], "old": {"b": 2, "c": {}}, "new": {"": 1}}
    document.put({"visits": 2, "none": None, "settings": {}}, if_match=document.get().etag)
    document.update(Update().increment("visits").set("settings.theme", "dark"))
    assert document.get().value == {"visits": 3, "none": None, "settings": {"theme": "dark"}}
    document.patch({"note": "by zoe"}, subject="zoe")
    document.put(document.get().value)
    sidecar.documents.erase("zoe")
    assert "note" not in document.get().value
    refused = [store.call("PUT", "documents/tests/x", body)[0] for body in ([1], {"": 1}, dict.fromkeys(map(str, range(10_001))))]
    assert refused == [400, 400, 413]


def test_empty_object_is_a_document(store, sidecar):
    cart, tagged = sidecar.documents.document("carts", "eve"), sidecar.documents.document("carts", "shared")
    cart.patch({}, ttl_s=3600)
    assert cart.get() is None
    cart.put({}, if_absent=True, ttl_s=3600)
    with pytest.raises(CompareFailed):
        cart.put({}, if_absent=True)
    cart.patch({"rope": 1}, if_match=cart.get().etag)
    assert cart.get().value == {"rope": 1}
    tagged.put({"rope": 1})
    tagged.patch({"rope": None}, subject="eve")
    cart.put({})
    store.restart()
    assert (cart.get().value, tagged.get().value) == ({}, {}) and "expires_at" in store.call("GET", "documents/carts/eve")[1]
    assert [(one["id"], one["value"]) for one in sidecar.documents.export("eve").documents] == [("eve", {}), ("shared", {})]
    sidecar.documents.erase("eve")
    assert (cart.get(), tagged.get()) == (None, None)
    sidecar.documents.readmit("eve")
    cart.put({})
    cart.delete()
    assert cart.get() is None


def test_half_an_emoji_is_named_in_the_error(store):
    for body, offset in ((rb'{"a":"\ud83d"}', 6), (rb'{"a":"\ud83d\ude00\\ud83d\ude00 and more"}', 25)):
        status, response = store.call("PUT", "documents/tests/x", body)
        assert status == 400 and f"half of a surrogate pair at byte {offset}," in response["detail"]
    assert "truncated" in store.call("PUT", "documents/tests/x", rb'{"a":"\ud83d\ude00')[1]["detail"]


def test_queries_use_declared_indexes(store, sidecar):
    def found(where=None, **options):
        return [snapshot.id for snapshot in sidecar.documents.query("players", where, **options)]

    players = {name: sidecar.documents.document("players", name) for name in "abcde"}
    for name, score, guild, level in (("a", -1.5, "red", 3), ("b", 10, "red", 1), ("c", 10, "blue", 2), ("d", "n/a", "red", 2)):
        players[name].put({"score": score, "guild": guild, "stats": {"level": level}, "tags": [name, "all"]})
    players["e"].update(Update().increment("score", 2**53).set("stats", {"level": 9}).add("tags", "all"), subject="eli")
    assert found({"score": 10.0}) == ["b", "c"] and found({"score": {"gt": -1.5}}) == ["b", "c", "e"]
    assert found(order_by="score", descending=True, limit=3) == ["d", "e", "c"]
    assert found({"guild": "red"}) == ["b", "d", "a"] and found({"guild": "red", "stats.level": {"gte": 2, "lt": 3}}) == ["d"]
    assert found({"guild": None, "stats.level": 9}) == ["e"]
    assert found({"tags": "all"}) == found({"tags": {"gte": "a"}}) == list("abcde")
    pages = [store.call("POST", "queries/players", {"order_by": "score", "limit": 2})[1]]
    while pages[-1]["more"]:
        pages.append(store.call("POST", "queries/players", {"order_by": "score", "limit": 2, "after": pages[-1]["cursor"]})[1])
    assert [[document["id"] for document in page["documents"]] for page in pages] == [["a", "b"], ["c", "e"], ["d"]]
    players["b"].patch({"score": 0})
    players["c"].delete()
    sidecar.documents.erase("eli")
    assert found({"score": {"lte": 2**60}}) == ["a", "b"]
    with pytest.raises(InvalidRequest, match=r"add \[name, score\] to documents.collections.players.indexes"):
        found({"name": "x"}, order_by="score")
    for body in ({}, {"where": {"score": {}}}, {"where": {"score": {"gt": 1, "lt": "z"}}}, {"order_by": "score", "after": "x"}):
        assert store.call("POST", "queries/players", body)[0] == 400


@pytest.mark.slow
def test_indexes_follow_the_configuration(store, sidecar):
    def ranks():
        return [snapshot.value["rank"] for snapshot in sidecar.documents.query("late", {"rank": {"gte": 100}})]

    for rank in range(300):
        sidecar.documents.document("late", f"one/{rank}").put({"rank": rank})
    indexed = {**SETTINGS["collections"], "late": {"indexes": ["rank"]}}
    store.restart(collections=indexed)
    assert ranks() == list(range(100, 300))
    store.restart(collections=SETTINGS["collections"])
    sidecar.documents.document("late", "one/0").put({"rank": 300})
    store.restart(collections=indexed)
    assert ranks() == list(range(100, 301))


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
    for name in ("rosa", "rosalind"):
        sidecar.persona(name).remember("a memory", lore=True)
        sidecar.persona("host").relate(name, {"trust": 0.5})
    exported = {document["id"]: document["value"] for document in sidecar.documents.export("rosa", user_only=False).documents}
    assert exported.keys() == {"rosa/memories", "host"} and exported["host"] == {"relationships": {"rosa": {"trust": 0.5}}}
    assert sidecar.documents.erase("rosa", user_only=False).complete
    assert sidecar.persona("host").relationships(all_users=True) == {"rosalind": {"trust": 0.5}}
    assert [len(sidecar.persona(name).recall()) for name in ("rosa", "rosalind")] == [0, 1]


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
        "post {id}": {"operations": [{"op": "increment", "path": "n"}]},
        "put {id}": {"n": 1},
        "post {collection}": {"order_by": "n"},
        "post memories": {"content": "text", "user": "ann"},
        "post context": {"user": "ann", "query": "text", "bytes": 1000},
        "post turns": {"user": "ann", "question": "text", "bytes": 1000},
        "post summary": {"conversation": "x", "before": "x", "bytes": 1000},
        "put character": {"prompt": "text"},
        "post moderate": {"user": "ann", "values": ["text"]},
        "post refusal": {"user": "ann", "conversation": "x", "reply": "x", "status": 400, "error": "flagged"},
        "post forget": {"user": "ann"},
        "post emotions": {"changes": {"joy": 1}},
        "post relationships": {"user": "ann", "changes": {"trust": 1}},
        "post messages": {"conversation": "x", "author": "ann", "content": "text", "id": "x"},
        "post import": {"messages": [{"id": "imported", "author": "ann", "time": 1, "content": "text"}]},
        "post stream": {"offset": 0, "text": ""},
        "patch messages": {"metadata": {"a": 1}},
        "put conversations": {"metadata": {"title": "x"}},
        "patch conversations": {"metadata": {"pinned": True}},
    }
    queries = {"character": "user=ann", "moderate": "", "refusal": ""}
    for method in ("post", "put", "patch", "get", "delete"):
        for path, operations in description["paths"].items():
            if method in operations and path.split("/")[2] in ("documents", "queries", "personas", "conversations", "subjects", "replicas"):
                query = queries.get(path.split("/")[-1], "conversation=x&id=x&user=ann")
                target = f"{path[4:].format(collection='x', id='x', name='x')}?{query}"
                status, body = store.call(method.upper(), target, bodies.get(f"{method} {path.split('/')[-1]}"))
                assert status == (404 if "replicas/" in path or "erasure" in path else 200), (path, body)
                schema = operations[method]["responses"][str(status)]["content"]["application/json"]["schema"]
                jsonschema.validate(body, {**schema, "components": description["components"]})
                if path.endswith("/pop"):  # the later routes need the message
                    store.call("POST", "personas/x/messages", bodies["post messages"])


def test_parameters_described_as_required_are_required(store):
    bodies = {"patch": {"metadata": {"a": 1}}, "put": {"metadata": {"title": "x"}}}
    bodies |= {"post import": {"messages": []}, "post stream": {"offset": 0, "text": ""}}
    refused = []
    for path, operations in store.call("GET", "openapi.json")[1]["paths"].items():
        for method, operation in operations.items() if path.split("/")[2] in ("personas", "conversations") else ():
            required = {one["name"] for one in operation["parameters"] if one["in"] == "query" and one["required"]}
            for missing in required:
                query = "&".join(f"{name}=x" for name in required - {missing})
                sent = bodies.get(f"{method} {path.split('/')[-1]}", bodies.get(method))
                status, body = store.call(method.upper(), f"{path[4:].format(name='x')}?{query}", sent)
                assert status == 400 and missing in body["detail"], (method, path, body)
                refused.append(missing)
    assert set(refused) == {"conversation", "id", "user"}


def test_command_line_reports_names_that_match_nothing(store, capsys):
    def run(*arguments):
        return main(["documents", *arguments, "--api", store.api]), capsys.readouterr().err

    for id in ("ada", "bob"):
        assert run("set", "players", id, "name", "A")[0] == 0
    wait_until(lambda: run("list", "players") == (0, ""), "the status to list the collection")
    for words in (("list", "plyers"), ("delete", "playrs", "ada"), ("set", "playesr", "ada", "name", "A")):
        code, warning = run(*words)
        assert code == 0 and f"has not seen the collection '{words[1]}'; nearest: " in warning and "players" in warning
    assert run("export", "ada") == run("erase", "ada") == run("delete", "players", "bob") == (0, "")
    assert run("delete", "players", "bob") == (0, "pilotfish documents delete: warning: document players/bob does not exist\n")
    for command in ("export", "erase"):
        assert run(command, "ada") == (0, f"pilotfish documents {command}: warning: this replica found no data of 'ada'\n")
    for command in ("erasure", "resend", "retire"):
        assert run(command, "nobody")[0] == 1


def test_command_line(store, capsys, tmp_path):
    def run(*arguments):
        code, output = main(["documents", *arguments, "--api", store.api]), capsys.readouterr()
        return code, output.err if code else output.out

    assert run("set", "cli", "kim", "name", "Kim")[0] == run("update", "cli", "kim", '[{"op": "increment", "path": "n"}]')[0] == 0
    assert json.loads(run("get", "cli", "kim")[1])["value"] == json.loads(run("list", "cli")[1])["value"] == {"name": "Kim", "n": 1}
    assert run("set", "x", "kim", "n", "7")[0] == 0 and json.loads(run("query", "x", '{"n": {"gt": 5}}')[1])["value"] == {"n": 7}
    assert "Kim" in run("export", "kim")[1] and "cli" in run("status")[1]
    assert run("erase", "kim")[0] == run("erasure", "kim")[0] == 0
    assert run("get", "cli", "kim") == (1, "pilotfish documents get: document cli/kim does not exist\n")
