"""The Python adapters behave like their frameworks' own implementations, under generated and concurrent operations."""

import asyncio
import json
import re
from random import Random

import agents
import httpx
import pytest
from agents.extensions.memory import EncryptedSession
from agents.memory import OpenAIResponsesCompactionSession
from langgraph.func import entrypoint
from langgraph.store.base import BaseStore, GetOp, Item, ListNamespacesOp, MatchCondition, PutOp, SearchOp
from langgraph.store.memory import InMemoryStore
from openai import AsyncOpenAI

from pilotfish import AsyncSidecar, InvalidRequest, TooLarge
from pilotfish.adapters import graph_cache, openai_agents
from pilotfish.adapters.langgraph import PilotfishStore
from pilotfish.adapters.openai_agents import PilotfishSession
from tests.harness.agent import ROOT
from tests.harness.completions import ScriptedModel

LABELS = ["a", "ab", "a/b", "a%2Fb", "=k", "龍 \n"]


@pytest.fixture
def with_sessions(address, request):
    """Runs a scenario on the framework's session and on ours, and returns both results."""

    async def run(scenario):
        async with AsyncSidecar(address, timeout_s=60) as sidecar:
            ours = PilotfishSession(sidecar.persona("mira"), f"ann/{request.node.name}", user="ann")
            return await scenario(agents.SQLiteSession("reference")), await scenario(ours)

    return lambda scenario: asyncio.run(run(scenario))


def test_a_session_agrees_with_sqlite(with_sessions, monkeypatch):
    monkeypatch.setattr(openai_agents, "PAGE", 3)
    items = [
        {"role": "user", "content": "Hello \0 龍"},
        {"id": "m1", "role": "assistant", "content": [{"type": "output_text", "text": "Hi", "annotations": []}]},
        {"type": "function_call", "call_id": "c1", "name": "roll", "arguments": "{}"},
        {"type": "reasoning", "summary": [], "content": None},
    ]

    async def scenario(session):
        random = Random(1)
        operations = [
            lambda: session.add_items(random.choices(items, k=random.randrange(5))),
            lambda: session.get_items(random.choice([None, -1, 0, 1, 3, 7])),
            session.pop_item,
            session.clear_session,
        ]
        return [await operation() for operation in random.choices(operations, [5, 6, 4, 1], k=150)]

    expected, found = with_sessions(scenario)
    assert found == expected


def test_concurrent_batches_stay_whole_and_pops_differ(with_sessions):
    async def scenario(session):
        batches = [[{"role": "user", "content": f"{batch}.{item}"} for item in range(3)] for batch in range(5)]
        await asyncio.gather(*map(session.add_items, batches))
        stored = await session.get_items()
        popped = await asyncio.gather(*(session.pop_item() for _ in range(17)))
        whole = [stored[start : start + 3] in batches for start in range(0, 15, 3)]
        return whole, sorted(item["content"] for item in popped if item)

    expected, found = with_sessions(scenario)
    assert found == expected


def test_a_runner_sends_the_same_prompt(with_sessions):
    agents.set_tracing_disabled(disabled=True)

    async def scenario(session):
        with ScriptedModel() as model:
            async with AsyncOpenAI(base_url=f"http://{model.address}/v1", api_key="none") as client:
                agent = agents.Agent("Mira", model=agents.OpenAIChatCompletionsModel("small", client))
                for text in ("Hello", "Again"):
                    await agents.Runner.run(agent, text, session=session)
            return model.request["messages"]

    expected, found = with_sessions(scenario)
    assert found == expected and len(found) == 3


def test_a_runner_gets_the_personas_whole_prompt(address):
    agents.set_tracing_disabled(disabled=True)

    @agents.function_tool
    def roll():
        return "6"

    async def run(model):
        call = {"id": "c1", "type": "function", "function": {"name": "roll", "arguments": "{}"}}
        called = {"choices": [{"index": 0, "message": {"role": "assistant", "tool_calls": [call]}, "finish_reason": "tool_calls"}]}
        model.refuse = lambda body, _: (200, called) if model.calls == 2 else None
        async with (
            AsyncSidecar(address, timeout_s=60) as sidecar,
            AsyncOpenAI(base_url=f"http://{model.address}/v1", api_key="-") as client,
        ):
            persona = sidecar.persona("sage")
            await persona.set_character(prompt="You are Sage.")
            await persona.remember("Hates eels", user="ann", importance=1)
            session = PilotfishSession(persona, "ann/prompted", user="ann")
            agent = agents.Agent("Sage", instructions="Be kind.", model=agents.OpenAIChatCompletionsModel("small", client), tools=[roll])
            for _ in range(2):
                await agents.Runner.run(
                    agent, "Go", session=session, run_config=agents.RunConfig(call_model_input_filter=session.add_context)
                )
            return await persona.history("ann/prompted")

    with ScriptedModel() as model:
        stored = asyncio.run(run(model))
    system, *messages = model.request["messages"]
    assert (system["content"], "Hates eels" in model.recalled) == ("Be kind.\n\nYou are Sage.", True)
    assert [one["role"] for one in messages] == ["user", "assistant", "user", "assistant", "tool"]
    assert [one.content for one in stored if one.author == "ann"] == ["Go", "Go"]
    assert len(stored[-1].metadata["told"]["memories"]) == 1


def lines(count, length=1):
    return [{"role": ("user", "assistant")[number % 2], "content": f"{number} " + "x" * length} for number in range(count)]


def compacting_provider():
    """Like OpenAI's, it returns the user's messages and a summary."""

    def compact(request):
        questions = [item["content"] for item in json.loads(request.content)["input"] if item.get("role") == "user"]
        kept = [{"type": "message", "role": "user", "content": [{"type": "input_text", "text": text}]} for text in questions]
        output = [*kept, {"id": "cmp_1", "type": "compaction", "encrypted_content": "summary"}]
        return httpx.Response(200, json={"id": "resp_1", "object": "response.compaction", "created_at": 1, "output": output})

    client = httpx.AsyncClient(transport=httpx.MockTransport(compact))
    return AsyncOpenAI(base_url="http://127.0.0.1/v1", api_key="none", http_client=client)


@pytest.mark.parametrize(("count", "length", "is_encrypted"), [(420, 1, False), (420, 1, True), (16, 150_000, False)])
def test_compaction_keeps_a_long_chat(with_sessions, count, length, is_encrypted):
    async def scenario(session):
        if is_encrypted:
            session = EncryptedSession("saga", session, "a key for tests")
        await session.add_items(lines(count, length))
        before = await session.get_items()
        compacting = OpenAIResponsesCompactionSession("saga", session, client=compacting_provider(), compaction_mode="input")
        await compacting.run_compaction({"force": True})
        return before, await session.get_items()

    expected, found = with_sessions(scenario)
    assert found == expected and list(map(len, found)) == [count, count // 2 + 1]


def test_a_long_addition_is_whole_when_read_or_cancelled_meanwhile(with_sessions):
    async def scenario(session):
        adding = asyncio.create_task(session.add_items(lines(450)))
        seen = []
        while not seen:
            await asyncio.sleep(0)
            seen = await session.get_items()
        await adding
        adding = asyncio.create_task(session.add_items(lines(450)))
        await asyncio.sleep(0)
        adding.cancel()
        await asyncio.wait([adding])
        return len(seen), adding.cancelled(), len(await session.get_items())

    assert with_sessions(scenario) == ((450, True, 900),) * 2


def test_a_long_addition_that_fails_adds_nothing(address):
    async def scenario():
        async with AsyncSidecar(address, timeout_s=60) as sidecar:
            session = PilotfishSession(sidecar.persona("mira"), "ann/refused", user="ann")
            await session.add_items(lines(2))
            with pytest.raises(TooLarge, match="URLs"):
                await session.add_items(lines(210) + lines(1, 1_100_000))
            return await session.get_items()

    assert asyncio.run(scenario()) == lines(2)


def random_operation(random):
    namespace = tuple(random.choices(LABELS, [4, 2, 1, 1, 1, 1], k=random.randint(1, 2)))
    key = random.choice(["k", "", "b/=k"])
    value = {"n": random.randrange(4), "a.b": random.choice([None, {}, {"x": [1, 2]}, "é" * 20_000])}
    wanted = random.choice([None, {"n": 1}, {"n": {"$gt": 0, "$lte": 2}}, {"n": {"$ne": 1}}, {"a.b": {"x": [1, 2]}}, {"a.b": None}])
    search = SearchOp(namespace[: random.randrange(3)], wanted, limit=1000)
    return random.choices([PutOp(namespace, key, value), PutOp(namespace, key, None), GetOp(namespace, key), search], [3, 1, 2, 2])[0]


def comparable(result):
    if isinstance(result, Item):
        return result.namespace, result.key, result.value
    return result and sorted(map(comparable, result))


def test_a_store_agrees_with_memory(sidecar):
    random = Random(1)
    ours, theirs = PilotfishStore(sidecar, "generated", user_at=0), InMemoryStore()
    for _ in range(80):
        batch = [random_operation(random) for _ in range(random.randint(1, 4))]
        assert list(map(comparable, ours.batch(batch))) == list(map(comparable, theirs.batch(batch))), batch
    items = ours.search((), limit=1000)
    assert ours.search((), limit=5, offset=3) == items[3:8]
    without_empty = InMemoryStore()
    without_empty.batch(PutOp(item.namespace, item.key, {}) for item in items)
    for _ in range(25):
        paths = [tuple(random.choices(["*", "a", "a/b"], k=random.randrange(3))) for _ in range(2)]
        listing = ListNamespacesOp(
            tuple(map(MatchCondition, ("prefix", "suffix"), paths, strict=False)), random.choice([None, 1]), 4, random.randrange(2)
        )
        assert ours.batch([listing]) == without_empty.batch([listing]), listing


def test_a_search_returns_the_best_matches_and_the_newest(sidecar):
    store = PilotfishStore(sidecar, "ranked", user_at=0)
    facts = {"Am I allergic to peanuts?": "Has a peanut allergy", "How are my CATS?": "Owns a cat", "妹妹叫什么": "她的妹妹是小美"}
    store.batch(PutOp(("ann",), str(number), {"fact": [{"text": text}]}) for number, text in enumerate(facts.values()))
    store.batch(PutOp(("ann",), f"town {number}", {"text": "Has visited a town"}) for number in range(20))
    store.put(("ann",), "newest", {"text": "Moves tomorrow"})
    for number, query in enumerate(facts):
        best, second, *_ = store.search(("ann",), query=query)
        assert best.key == str(number) and best.score > second.score
    page = store.search(("ann",), query="Which town?")
    assert [item.key.split()[0] for item in page] == ["town"] * 7 + ["newest"] + ["town"] * 2
    assert store.search(("ann",), query="Which town?", offset=6, limit=3) == page[6:9]


def test_a_search_fetches_only_changes_and_misses_none(sidecar, monkeypatch):
    reader, writer = PilotfishStore(sidecar, "cached", user_at=0), PilotfishStore(sidecar, "cached", user_at=0)
    writer.batch(PutOp(("dee",), str(number), {"n": [number]}) for number in range(20))
    reader.search(("dee",))[0].value["n"].clear()
    fetched, decode = [], graph_cache.StoredItem
    monkeypatch.setattr(graph_cache, "StoredItem", lambda fields: fetched.append(fields["key"]) or decode(fields))
    writer.put(("dee",), "0", {"n": ["new"]})
    writer.delete(("dee",), "18")
    assert [item.value["n"] for item in reader.search(("dee",), limit=3)] == [["new"], [19], [17]]
    assert fetched == ["0"]
    monkeypatch.setattr(graph_cache, "AGE_MAX_S", 0)
    assert len(reader.search(("dee",), limit=99)) == 19 and len(fetched) == 20


@pytest.mark.parametrize("user", ["eve", "VXNlcjo0Mg==", "ab/c+d=", "100%", "auth0|龍 1"])
def test_export_and_erasure_cover_a_users_items_whatever_the_id(sidecar, user):
    store = PilotfishStore(sidecar, "owned", user_at=0)
    store.batch([PutOp((user, "facts"), "a/b", {}), PutOp((user,), "k", {}), PutOp((f"{user}2",), "k", {})])
    assert len(store.search((user,))) == len(sidecar.documents.export(user).documents) == 2
    assert sidecar.documents.erase(user, wait_s=50).complete
    assert (store.search((user,)), len(store.search((f"{user}2",)))) == ([], 1)


def test_a_store_must_know_where_the_user_is(sidecar):
    with pytest.raises(TypeError, match="`user_at` or `user_of`"):
        PilotfishStore(sidecar)
    store = PilotfishStore(sidecar, "second", user_at=1)
    store.batch([PutOp(("memories", user), "k", {}) for user in ("gil", "hana")])
    assert sidecar.documents.erase("gil", wait_s=50).complete
    assert [item.namespace for item in store.search(("memories",))] == [("memories", "hana")]


def test_erasure_spares_other_documents_below_the_escaped_id(sidecar):
    other = sidecar.documents.document("plain", "fay%3D/notes")
    other.put({"kept": True})
    sidecar.documents.erase("fay=", wait_s=50)
    assert other.get().value == {"kept": True}


def test_concurrent_graphs_keep_every_key_and_whole_values_until_erasure(sidecar):
    ours = PilotfishStore(sidecar, "concurrent", user_of=lambda namespace: namespace[1])

    @entrypoint(store=ours)
    async def note(number: int, *, store: BaseStore):
        await store.aput(("facts", "cy"), str(number), {})
        await store.aput(("facts", "cy"), "shared", {str(number): number})

    asyncio.run(note.abatch(list(range(110))))
    assert len(ours.search(("facts",), limit=1000)) == 111 and len(ours.get(("facts", "cy"), "shared").value) == 1
    sidecar.documents.erase("cy", wait_s=50)
    assert ours.list_namespaces() == []


@pytest.mark.parametrize(
    ("put", "error"),
    [
        (PutOp(("a",), "k", {"x": [{1: "number", "1": "text"}]}), TypeError),
        (PutOp(("a",), "k", {"x": {1, 2}}), TypeError),
        (PutOp(("a",), "k", {}, ttl=1), NotImplementedError),
        (PutOp(("a",), "k", {}, index=["text"]), NotImplementedError),
        (PutOp(("a",), "k" * 600, {}), InvalidRequest),
    ],
)
def test_what_a_store_cannot_keep_is_refused(sidecar, put, error):
    with pytest.raises(error):
        PilotfishStore(sidecar, "refused", user_at=0).batch([put])


def test_the_guides_examples_run(address, monkeypatch):
    monkeypatch.setenv("PILOTFISH_API", address)
    examples = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/frameworks.md").read_text(encoding="utf-8"), re.DOTALL)
    assert len(examples) == 2
    exec("\n".join(examples), {})
