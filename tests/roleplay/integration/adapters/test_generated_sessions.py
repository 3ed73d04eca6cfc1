"""Generated runs of the Agents SDK send the same prompts, and leave the same items, with `PilotfishSession` as with `SQLiteSession`."""

import asyncio
import json
from random import Random

import agents
import httpx
import pytest
from agents.extensions.memory import EncryptedSession
from agents.memory import OpenAIResponsesCompactionSession, SessionSettings
from openai import AsyncOpenAI, BadRequestError

from pilotfish import AsyncSidecar, Conflict, TooLarge
from pilotfish.adapters.openai_agents import PilotfishSession
from tests.harness.budget import sampled

NAMES = [
    ("VXNlcjo0Mg==", "VXNlcjo0Mg==/a b?#%2F"),
    ("ann@example.com", "conversation_123"),
    ("auth0|龍 1", "auth0|龍 1/🐉/2"),
    ("42", "slack:C024:1700000000.1"),
    ("tenant/bo", "/threads//../7/"),
    ("u" * 100, "c" * 200),
]
PHOTO = {"type": "input_image", "detail": "auto", "image_url": "data:image/png;base64," + "A" * 600_000}
TEXTS = ["Hello", "", " \0 龍 🐉\r\n", "a pasted page " * 8000]
INPUTS = [*TEXTS, [{"role": "developer", "content": "Be brief"}, {"role": "user", "content": [PHOTO]}]]
ODD_ITEMS = [
    {"id": "same", "role": "user", "content": []},
    {"role": "system", "content": "Rules", "provider_data": {"big": 2**70, "small": 1e-9, "a.b": None, "": {}}},
    {"role": "assistant", "content": [{"type": "refusal", "refusal": "No"}]},
    {"type": "item_reference", "id": "msg_0"},
]


@agents.function_tool
def read_page() -> str:
    return 'a "quoted" line\n' * 10_000


@agents.function_tool(needs_approval=True)
def buy() -> str:
    return "receipt"


class Provider:
    """The Responses API. `plan` names the tools that its next responses call, or "fail"."""

    def __init__(self):
        self.prompts = []
        self.plan = []
        self.summary = "summary"
        http = httpx.AsyncClient(transport=httpx.MockTransport(self.respond))
        self.client = AsyncOpenAI(base_url="http://127.0.0.1/v1", api_key="none", http_client=http)

    def respond(self, request):
        body = json.loads(request.content)
        self.prompts.append(body["input"])
        number = len(self.prompts)
        response = {"id": f"resp_{number}", "created_at": 1}
        if request.url.path.endswith("/compact"):
            questions = [item for item in body["input"] if item.get("role") == "user"]
            summary = {"id": f"cmp_{number}", "type": "compaction", "encrypted_content": self.summary}
            return httpx.Response(200, json={**response, "output": [*map(compacted, questions), summary]})
        step = self.plan.pop(0) if self.plan else None
        if step == "fail":
            return httpx.Response(400, json={"error": {"message": "refused"}})
        response["output"] = output_of(number, step)
        if not body.get("stream"):
            return httpx.Response(200, json=response)
        event = {"type": "response.completed", "sequence_number": 0, "response": response}
        return httpx.Response(200, text=f"data: {json.dumps(event)}\n\n")


def compacted(question):
    content = question["content"]
    parts = [{"type": "input_text", "text": content}] if isinstance(content, str) else content
    return {"type": "message", "role": "user", "content": parts}


def output_of(number, tool):
    reasoning = {"id": f"rs_{number}", "type": "reasoning", "summary": [], "encrypted_content": "x" * 3000}
    if tool:
        return [reasoning, {"type": "function_call", "call_id": f"call_{number}", "name": tool, "arguments": "{}"}]
    text = {"type": "output_text", "text": f"Reply {number}", "annotations": []}
    return [reasoning, {"id": f"msg_{number}", "type": "message", "role": "assistant", "status": "completed", "content": [text]}]


class Application:
    """Each action draws its arguments from the seed, so two applications act alike while their sessions do."""

    def __init__(self, seed, session):
        self.random = Random(seed)
        self.provider = Provider()
        self.agent = agents.Agent("Mira", model=agents.OpenAIResponsesModel("gpt-5", self.provider.client), tools=[read_page, buy])
        if seed % 2:
            session = EncryptedSession("saga", session, "a key for tests", ttl=86_400)
        self.compacting = OpenAIResponsesCompactionSession("saga", session, client=self.provider.client, compaction_mode="input")
        self.session = self.compacting if seed % 4 < 2 else session

    async def run(self, given):
        settings = SessionSettings(limit=self.random.choice([None, None, 5]))
        options = {"session": self.session, "run_config": agents.RunConfig(tracing_disabled=True, session_settings=settings)}
        if self.random.random() < 0.5:
            return await agents.Runner.run(self.agent, given, **options)
        result = agents.Runner.run_streamed(self.agent, given, **options)
        async for _ in result.stream_events():
            pass
        return result

    async def turn(self):
        self.provider.plan = self.random.choices(["read_page", "buy", "fail"], [2, 3, 1], k=self.random.randrange(3))
        try:
            result = await self.run(self.random.choice(INPUTS))
            while result.interruptions:
                state = result.to_state()
                self.random.choice([state.approve, state.reject])(result.interruptions[0])
                result = await self.run(state)
        except BadRequestError:
            return "failed"
        return result.final_output

    async def add(self):
        await self.session.add_items(self.random.choices(ODD_ITEMS, k=self.random.choice([1, 4, 8, 210])))

    async def compact(self):
        await self.compacting.run_compaction({"force": True})

    async def play(self):
        actions = [self.turn] * 8 + [self.add, self.session.pop_item] * 2 + [self.compact, self.session.clear_session]
        self.random.shuffle(actions)
        results = [await action() for action in actions]
        return [*results, *self.provider.prompts, await self.session.get_items()]


@pytest.mark.parametrize("seed", sampled(range(1, 13)))
def test_runs_agree_with_sqlite(address, seed):
    user, conversation = NAMES[seed % len(NAMES)]

    async def play():
        async with AsyncSidecar(address, timeout_s=60) as sidecar:
            ours = PilotfishSession(sidecar.persona(f"mira{seed}"), conversation, user=user)
            return [await Application(seed, session).play() for session in (agents.SQLiteSession(conversation), ours)]

    pairs = zip(*asyncio.run(play()), strict=True)
    assert [index for index, (expected, found) in enumerate(pairs) if found != expected] == []


def test_a_refused_compaction_keeps_the_chat(address):
    async def play():
        async with AsyncSidecar(address, timeout_s=60) as sidecar:
            session = PilotfishSession(sidecar.persona("mira"), "ann/refused", user="ann")
            await session.add_items(ODD_ITEMS)
            application = Application(0, session)
            application.provider.summary = "x" * 1_100_000
            with pytest.raises(TooLarge):
                await application.compact()
            return await session.get_items()

    assert asyncio.run(play()) == ODD_ITEMS


GREETING = {"role": "assistant", "content": "Welcome"}


@pytest.mark.parametrize("code", ["conversation_deleted", "user_erased"])
def test_a_late_reply_is_refused_and_a_greeting_starts_the_chat_again(address, code):
    user, chat = code, f"{code}/1"
    provider = Provider()
    model = agents.OpenAIResponsesModel("gpt-5", provider.client)

    async def play():
        async with AsyncSidecar(address, timeout_s=60) as sidecar:
            mira = sidecar.persona("mira")

            class RemovesChat(agents.RunHooks):
                async def on_llm_end(self, *_):
                    await (sidecar.documents.erase(user) if code == "user_erased" else mira.delete_conversation(chat))

            session = PilotfishSession(mira, chat, user=user)
            options = {"session": session, "run_config": agents.RunConfig(tracing_disabled=True)}
            with pytest.raises(Conflict, match=code):
                await agents.Runner.run(agents.Agent("Mira", model=model), "I live on Elm Street", hooks=RemovesChat(), **options)
            assert await mira.history(chat) == []
            await sidecar.documents.readmit(user)
            await PilotfishSession(mira, chat, user=user).add_items([GREETING])
            await agents.Runner.run(agents.Agent("Mira", model=model), "I am back", **options)
            return [message.content for message in await mira.history(chat) if message.content]

    assert asyncio.run(play()) == ["Welcome", "I am back", "Reply 2"]


def test_a_reply_is_stored_after_another_session_has_removed_the_last_item(address):
    questions = [{"role": "user", "content": text} for text in ("One", "Two")]

    async def play():
        async with AsyncSidecar(address, timeout_s=60) as sidecar:
            first, second = (PilotfishSession(sidecar.persona("mira"), "ann/popped", user="ann") for _ in range(2))
            await first.add_items(questions)
            await second.pop_item()
            await first.add_items([GREETING])
            return await second.get_items()

    assert asyncio.run(play()) == [questions[0], GREETING]
