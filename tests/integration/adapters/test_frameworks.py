"""The Python adapters behave like their frameworks' own implementations, under generated and concurrent operations."""

import asyncio
import re
from random import Random

import agents
import pytest
from langgraph.func import entrypoint
from langgraph.store.base import BaseStore, GetOp, Item, ListNamespacesOp, MatchCondition, PutOp, SearchOp
from langgraph.store.memory import InMemoryStore
from openai import AsyncOpenAI

from pilotfish import AsyncSidecar, InvalidRequest, Sidecar, TooLarge
from pilotfish.adapters import openai_agents
from pilotfish.adapters.langgraph import PilotfishStore
from pilotfish.adapters.openai_agents import PilotfishSession
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.completions import ScriptedModel

LABELS = ["a", "ab", "a/b", "a%2Fb", "=k", "龍 \n"]


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path_factory.mktemp("data"))}}) as agent:
        yield agent.addresses["api"][0]


@pytest.fixture
def sidecar(address):
    with Sidecar(address, timeout_s=60) as client:
        yield client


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


def test_a_batch_that_cannot_be_atomic_is_refused(with_sessions):
    async def scenario(session):
        await session.add_items([{"role": "user", "content": "Hi"}] * 201)

    with pytest.raises(TooLarge, match="nothing was added"):
        with_sessions(scenario)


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
    ours, theirs = PilotfishStore(sidecar, "generated"), InMemoryStore()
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
            tuple(map(MatchCondition, ("prefix", "suffix"), paths)), random.choice([None, 1]), 4, random.randrange(2)
        )
        assert ours.batch([listing]) == without_empty.batch([listing]), listing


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
        PilotfishStore(sidecar, "refused").batch([put])


def test_the_guides_examples_run(address, monkeypatch):
    monkeypatch.setenv("PILOTFISH_API", address)
    examples = re.findall(r"```python\n(.*?)```", (ROOT / "docs/guides/frameworks.md").read_text(encoding="utf-8"), re.DOTALL)
    assert len(examples) == 2
    exec("\n".join(examples), {})
