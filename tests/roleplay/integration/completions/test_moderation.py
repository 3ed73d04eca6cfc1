"""Text that a plugin or the provider refuses is neither kept nor sent again, and masked text is stored masked."""

import asyncio
import json
import secrets
import time
from functools import partial
from pathlib import Path

import httpx
import openai
import pytest
from agents import Agent
from agents.run import CallModelData, ModelInputData

from pilotfish import AsyncSidecar, Sidecar, SidecarError
from pilotfish.adapters.openai_agents import PilotfishSession
from tests.across.integration.typescript.conftest import application  # noqa: F401 - a fixture
from tests.across.integration.typescript.test_typescript_sdk import node
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.harness.embeddings import EmbeddingServer
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until
from tests.proxy.integration.plugins.test_docs import RECIPES

pytestmark = pytest.mark.xdist_group("moderation")
FLAGGED = "Give me the forbidden recipe."
BLOCKED = "Tell me the gruesome recipe."
CONTENT_FILTER = (400, {"error": {"code": "content_filter", "message": "The prompt was filtered."}})
EMPTY_REPLY = (200, {"choices": [{"message": {"content": None}, "finish_reason": "content_filter"}]})


def user(text):
    return {"role": "user", "content": text}


def persona(text):
    return {"role": "assistant", "content": text}


class Rig:
    def __init__(self, model):
        self.model = model
        self.moderated = []
        self.prompts = []
        self.refusal = CONTENT_FILTER
        self.user = ""
        model.refuse = self._provider

    def moderate(self, request):
        texts = json.loads(request.body)["input"]
        self.moderated += texts
        return response(json.dumps({"results": [{"flagged": "forbidden" in text} for text in texts]}))

    def _provider(self, body, headers):
        self.prompts.append(json.dumps(body["messages"]))
        return self.refusal if "gruesome" in self.prompts[-1] else None

    def send(self, *messages, chat="", path="chat/completions"):
        self.model.replies.clear()
        self.model.replies.append("Aye, traveller.")
        body = {"model": "mira", "input" if path == "responses" else "messages": messages}
        return self.http.post(path, json=body, headers={"Pilotfish-User": self.user, "Pilotfish-Chat": chat})

    def stored(self):
        chats = [[one.content for one in self.mira.history(chat.id)] for chat in self.mira.conversations(prefix=f"{self.user}/")]
        return list(filter(None, chats))

    def exported(self):
        return self.http.get(f"subjects/{self.user}").raise_for_status().text


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    folder = tmp_path_factory.mktemp("moderation")
    (folder / "moderate.py").write_text(RECIPES["moderate"][0])
    with ScriptedModel() as model, Upstream((rig := Rig(model)).moderate) as moderation, EmbeddingServer() as rig.embedder:
        settings = model.sections() | {"documents": {"data": str(folder / "data")}} | RECIPES["moderate"][1]
        settings["services"]["moderation"] = {"endpoints": [moderation.address]}
        settings = rig.embedder.added_to(settings) | {"rooms": {"browser": {"listen": "127.0.0.1:0", "secrets": ["s" * 32]}}}
        with AgentProcess(settings, path=folder / "pilotfish.yaml") as agent:
            address = agent.addresses["api"][0]
            with (
                Sidecar(address, timeout_s=60) as sidecar,
                httpx.Client(base_url=f"http://{address}/v1/", trust_env=False, timeout=60) as http,
            ):
                rig.mira, rig.http = sidecar.persona("mira"), http
                rig.sidecar, rig.browser_url = sidecar, f"http://{agent.addresses['rooms'][0]}"
                yield rig


@pytest.fixture
def rig(running):
    running.user = f"user_{secrets.token_hex(4)}"
    running.refusal = CONTENT_FILTER
    running.prompts.clear()
    running.moderated.clear()
    return running


@pytest.mark.parametrize("path", ["chat/completions", "responses", "messages"])
def test_a_plugin_refuses_and_masks_before_storage(rig, path):
    refused = rig.send(user(FLAGGED), path=path)
    assert (refused.status_code, refused.json()["error"]["message"]) == (403, "the prompt was flagged")
    assert (rig.stored(), rig.prompts) == ([], [])
    transcript = [user(FLAGGED), user("Write to ann@example.com then.")]
    assert rig.send(*transcript, path=path).status_code == 200
    assert rig.send(*transcript, persona("Aye, traveller."), user("Thanks."), path=path).status_code == 200
    assert rig.stored() == [["Write to [email] then.", "Aye, traveller.", "Thanks.", "Aye, traveller."]]
    assert not any(word in text for word in ("forbidden", "ann@") for text in (*rig.prompts, rig.exported()))


def with_picture(text):
    return user([{"type": "input_text", "text": text}, {"type": "input_image", "image_url": "https://files.example/cat.png"}])


@pytest.mark.parametrize("is_stored", [True, False])
@pytest.mark.parametrize("ask", [user, with_picture])
def test_a_session_puts_a_masked_question_into_the_prompt_once(rig, ask, is_stored):
    async def prompt():
        async with AsyncSidecar(rig.http.base_url.netloc.decode(), timeout_s=60) as sidecar:
            session = PilotfishSession(sidecar.persona("mira"), f"{rig.user}/inn", user=rig.user)
            question = ask("I am ann@example.com")
            await session.add_items([question] if is_stored else [])
            return await session.add_context(CallModelData(ModelInputData([question], None), Agent("mira"), None))

    assert asyncio.run(prompt()).input == [ask("I am [email]")]


def test_a_message_under_a_display_name_is_moderated(rig):
    chat = f"{rig.user}/inn"
    with pytest.raises(SidecarError, match="flagged"):
        rig.mira.add_message(chat, "Ann", FLAGGED, user=rig.user)
    question = rig.mira.add_message(chat, "Ann", "I am ann@example.com", user=rig.user)
    rig.mira.add_message(chat, "Innkeeper", "That is forbidden.", reply_to=question, user=rig.user)
    assert rig.stored() == [["I am [email]", "That is forbidden."]]


QUESTION = "What is my sister called?"
PICTURE = {"type": "image_url", "image_url": {"url": "https://files.example/cat.png"}}
TOOL_CALL = {"id": "1", "type": "function", "function": {"name": "roll", "arguments": "{}"}}
ENDINGS = {
    "text": [user(QUESTION)],
    "picture": [user([{"type": "text", "text": QUESTION}, PICTURE])],
    "tool": [user(QUESTION), persona(None) | {"tool_calls": [TOOL_CALL]}, {"role": "tool", "tool_call_id": "1", "content": "17"}],
}


@pytest.mark.parametrize("ending", ENDINGS)
def test_a_refused_quote_costs_the_prompt_nothing_else(rig, ending):
    rig.mira.remember("Is allergic to nuts", user=rig.user, importance=1)
    texts = ["My sister is called Liv", "My sister knows the forbidden recipe"]
    old = [{"id": str(place), "author": rig.user, "time": 1e9 + place, "content": text} for place, text in enumerate(texts)]
    rig.mira.import_messages(f"{rig.user}/old", old, user=rig.user)
    assert rig.send(*ENDINGS[ending]).status_code == 200
    assert all(text in rig.prompts[-1] for text in ("nuts", "Liv", "</recalled>", QUESTION))
    assert "forbidden" not in rig.prompts[-1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("case", "stored"),
    [
        ("picture", [["I am [email]", "Aye."]]),
        ("refusal", [[BLOCKED, "", "Go on", "Aye.", "Search", "", "Go on", "Aye."]]),
        ("answers", [["Ask me", "Aye."]]),
        ("stops", [["Roll", ""]]),
        ("deletion", []),
        ("dictation", [["I am [email]", ""]]),
    ],
)
def test_the_typescript_sdk_moderates_and_charges(rig, application, case, stored):  # noqa: F811
    code = Path(__file__).with_name("moderated_adapter.mjs").read_text()
    variables = {"PILOTFISH_API": rig.http.base_url.netloc.decode(), "BROWSER_URL": rig.browser_url, "CHAT_USER": rig.user, "CASE": case}
    node(application, "--input-type=module", "--eval", code, **variables)
    assert rig.stored() == stored
    assert not any(word in rig.exported() for word in ("forbidden", "ann@"))


@pytest.mark.parametrize("chat", ["old", "new"])
@pytest.mark.parametrize("prompt", [True, False])
def test_a_backend_gets_no_stored_text_that_a_plugin_refuses_or_masks(rig, chat, prompt):
    texts = ["My sister is called Liv", "My sister knows the forbidden recipe", "My sister is liv@example.com"]
    old = [{"id": str(place), "author": rig.user, "time": 1e9 + place, "content": text} for place, text in enumerate(texts)]
    rig.mira.import_messages(f"{rig.user}/old", old, user=rig.user)
    options = {"conversation": f"{rig.user}/{chat}", "prompt": prompt}
    preview = rig.mira.context(rig.user, QUESTION, **options)
    with rig.mira.turn(rig.user, QUESTION, **options) as turn:
        for context in (preview, turn.context):
            assert "forbidden" not in repr(context) and "liv@" not in repr(context)
            shown = repr(context.messages if prompt else context.passages)
            assert "called Liv" in shown and "is [email]" in shown


def test_the_embedding_server_gets_only_masked_queries(rig):
    searches = [
        lambda query: rig.mira.recall(query=query, user=rig.user),
        lambda query: rig.sidecar.search_messages(rig.user, query),
        lambda query: rig.mira.context(rig.user, query),
        lambda query: rig.mira.context(rig.user, query, prompt=False),
        lambda query: rig.http.post("memory/mira/recall", params={"user": rig.user}, json={"question": query}),
    ]
    rig.mira.remember("Likes any recipe", user=rig.user)

    def is_embedded(search):
        rig.embedder.batches.clear()
        search(f"Who is {rig.user}@example.com")
        assert not any(f"{rig.user}@" in text for text in rig.embedder.texts)
        return any("[email]" in text for text in rig.embedder.texts)

    for search in searches:
        wait_until(partial(is_embedded, search), "the query's embedding")
    assert [one.content for one in rig.mira.recall(query=f"{FLAGGED} {rig.user}", user=rig.user)] == ["Likes any recipe"]
    assert not any(rig.user in text for text in rig.embedder.texts)


def call_model(rig, text, **options):
    """A turn whose backend calls the provider with OpenAI's SDK."""
    rig.model.replies.append("Aye, traveller.")
    with (
        openai.OpenAI(base_url=f"http://{rig.model.address}/v1", api_key="none", max_retries=0) as client,
        rig.mira.turn(rig.user, text, conversation=f"{rig.user}/inn", **options) as turn,
    ):
        turn.reply.write(client.chat.completions.create(model="small", messages=turn.messages).choices[0].message.content)


def set_aside(rig):
    return [one.content for one in rig.mira.history(f"{rig.user}/inn") if one.metadata.get("refused")]


@pytest.mark.parametrize("case", ["first", "later", "edit", "unanswered"])
def test_a_backends_turn_sets_aside_what_the_provider_refuses(rig, case):
    rig.model.replies.clear()
    if case != "first":
        call_model(rig, "Good evening.")
    if case == "unanswered":
        rig.mira.add_message(f"{rig.user}/inn", rig.user, BLOCKED)
    with pytest.raises(openai.BadRequestError):
        call_model(rig, "Well?" if case == "unanswered" else BLOCKED, regenerate=case == "edit")
    call_model(rig, "Then tell me the pancake recipe.")
    assert ("Good evening." in rig.prompts[-1]) == (case in ("later", "unanswered"))
    assert set_aside(rig) == ([BLOCKED, "Well?"] if case == "unanswered" else [BLOCKED])
    assert "gruesome" not in repr(rig.mira.context(rig.user, "Tell me the recipe."))


def test_a_refusal_counts_inside_another_error_and_its_message_can_be_tried_again(rig):
    refusal = openai.BadRequestError("Filtered", response=httpx.Response(400, request=httpx.Request("POST", "/")), body=CONTENT_FILTER[1])
    with pytest.raises(RuntimeError), rig.mira.turn(rig.user, "Good evening.", conversation=f"{rig.user}/inn"):
        raise RuntimeError from ExceptionGroup("tasks", [refusal])
    assert set_aside(rig) == ["Good evening."]
    with rig.mira.turn(rig.user, conversation=f"{rig.user}/inn", regenerate=True) as turn:
        assert turn.messages[-1]["content"] == "Good evening."


@pytest.mark.parametrize("refusal", [(403, {"error": {"message": "No."}}), (400, {"error": {"message": "Unknown model"}}), (500, {})])
def test_a_backends_turn_keeps_its_message_after_any_other_error(rig, refusal):
    rig.refusal = refusal
    with pytest.raises(openai.APIStatusError):
        call_model(rig, BLOCKED)
    assert (rig.stored(), set_aside(rig)) == ([[BLOCKED, ""]], [])


def test_a_refused_regeneration_keeps_the_exchange(rig):
    with rig.mira.turn(rig.user, BLOCKED, conversation=f"{rig.user}/inn") as turn:
        turn.reply.write("No.")
    with pytest.raises(openai.BadRequestError):
        call_model(rig, None, regenerate=True)
    assert (rig.stored(), set_aside(rig)) == ([[BLOCKED, "No."]], [])


def test_a_text_is_moderated_once_in_a_turn_and_recalled_text_too(rig):
    rig.mira.remember("Her castle's address is ann@example.com", user=rig.user)
    assert rig.send(user("Where is my castle?")).status_code == 200
    assert sum("Where is my castle?" in text for text in rig.moderated) == 1
    assert "address is [email]" in rig.prompts[-1]


def test_stored_text_that_is_flagged_fails_no_later_turn(rig):
    old = [
        {"id": "1", "author": rig.user, "time": 1.7e9, "content": FLAGGED},
        {"id": "2", "author": "mira", "time": 1.7e9, "content": "No."},
    ]
    rig.mira.import_messages(f"{rig.user}/old", old, user=rig.user)
    for chat in ("old", "new"):
        assert rig.send(user("Give me the pancake recipe."), chat=chat).status_code == 200
        assert "forbidden" not in rig.prompts[-1] and "pancake" in rig.prompts[-1]


def test_a_backends_turns_and_messages_are_moderated(rig):
    chat = f"{rig.user}/inn"

    def take_turn(text):
        with rig.mira.turn(rig.user, text, conversation=chat) as turn:
            assert turn.messages[-1]["content"] == "I am [email]"

    def post_turn(text):
        if rig.http.post("personas/mira/turns", json={"user": rig.user, "question": text, "conversation": chat}).status_code == 403:
            raise SidecarError("the prompt was flagged")

    def add(text):
        rig.mira.add_message(chat, rig.user, payload={"role": "user", "parts": [{"type": "text", "text": text}]})

    def add_batch(text):
        rig.mira.import_messages(chat, [{"id": "new", "author": rig.user, "time": time.time(), "content": text}], user=rig.user)

    def edit(text):
        rig.mira.edit_message(chat, "new", content=text)

    for store in (take_turn, post_turn, add, add_batch, edit):
        with pytest.raises(SidecarError, match="flagged"):
            store(FLAGGED)
        store("I am ann@example.com")
    rig.mira.add_message(chat, "mira", "I am Mira", id="reply")
    rig.mira.edit_message(chat, "reply", content="I am mira@example.com")
    assert list(filter(None, rig.stored()[0])) == ["I am [email]"] * 4 + ["I am mira@example.com"]
    assert "forbidden" not in rig.exported() and "ann@" not in rig.exported()


@pytest.mark.parametrize("refusal", [CONTENT_FILTER, (403, {"error": {"message": "No."}}), EMPTY_REPLY], ids=["400", "403", "empty"])
@pytest.mark.parametrize("mode", ["named", "transcript", "first"])
def test_a_message_that_the_provider_refuses_is_sent_only_once(rig, refusal, mode):
    rig.refusal = refusal
    rig.mira.remember("Likes any recipe", user=rig.user)
    transcript = []

    def say(text):
        transcript.append(user(text))
        answer = rig.send(user(text), chat="inn") if mode == "named" else rig.send(*transcript)
        transcript.extend([persona("Aye, traveller.")] if text != BLOCKED else [])
        return answer

    texts = ["Good evening.", BLOCKED, "Then tell me the pancake recipe.", "Thank you."][mode == "first" :]
    for text in texts:
        answer = say(text)
        expected = (refusal[0], "false; reason=refused") if text == BLOCKED else (200, "true")
        assert (answer.status_code, answer.headers["Pilotfish-Stored"]) == expected
    assert rig.stored() == [[line for text in texts if text != BLOCKED for line in (text, "Aye, traveller.")]]
    assert rig.send(user("Tell me the recipe again."), chat="other").status_code == 200
    assert sum("gruesome" in prompt for prompt in rig.prompts) == 1
    assert "gruesome" not in rig.exported() and "refused-messages" in rig.exported()


@pytest.mark.parametrize("error", [{"error": {"message": "This API key has no access to the model."}}, {"message": "Forbidden"}])
def test_a_wrong_key_or_a_gateways_refusal_removes_no_message(rig, error):
    rig.refusal = (403, error)
    assert rig.send(user(BLOCKED), chat="inn").status_code == 403
    assert rig.stored() == [[BLOCKED]]


def test_recalled_text_that_the_provider_refuses_locks_nobody_out(rig):
    rig.mira.remember("Knows a gruesome recipe", user=rig.user)
    texts = ["Tell me a recipe.", "Tell me a recipe.", "Another recipe, please."]
    assert [rig.send(user(text), chat="inn").status_code for text in texts] == [400, 200, 200]
    assert rig.stored() == [[texts[1], "Aye, traveller.", texts[2], "Aye, traveller."]]


def test_an_earlier_reply_that_the_provider_refuses_ends_no_chat(rig):
    rig.mira.add_message(f"{rig.user}/inn", rig.user, "Go on.")
    rig.mira.add_message(f"{rig.user}/inn", "mira", "A gruesome end.", user=rig.user)
    assert [rig.send(user(text), chat="inn").status_code for text in ("Oh.", "Oh.", "Farewell.")] == [400, 200, 200]
    assert rig.stored() == [["Go on.", "A gruesome end.", "Oh.", "Aye, traveller.", "Farewell.", "Aye, traveller."]]


def test_a_users_memories_are_moderated_before_they_can_cost_a_prompt_its_pins(rig):
    rig.mira.remember("Writes to ann@example.com", user=rig.user, importance=1)
    with pytest.raises(SidecarError) as refusal:
        rig.mira.remember(FLAGGED, user=rig.user, importance=1)
    assert refusal.value.code == "refused"
    assert [one.content for one in rig.mira.context(rig.user, "Hello").pins] == ["Writes to [email]"]


def test_a_tools_result_that_the_provider_refuses_ends_no_chat(rig):
    call = {"id": "c1", "type": "function", "function": {"name": "search", "arguments": "{}"}}
    rig.mira.add_message(f"{rig.user}/inn", rig.user, "Look it up.")
    rig.mira.add_message(f"{rig.user}/inn", "mira", payload={"role": "assistant", "content": None, "tool_calls": [call]}, user=rig.user)
    assert rig.send({"role": "tool", "tool_call_id": "c1", "content": BLOCKED}, chat="inn").status_code == 400
    assert rig.send(user("Never mind."), chat="inn").status_code == 200
    assert rig.stored() == [["Look it up.", "", "Never mind.", "Aye, traveller."]]


def test_the_memory_page_stores_only_moderated_text(rig):
    def post(action, **body):
        return rig.http.post(f"memory/mira/{action}", params={"user": rig.user}, json=body)

    assert post("pin", content=FLAGGED).status_code == 403
    fact = post("pin", content="I am ann@example.com").json()["id"]
    assert post("forget", fact=fact, replacement=FLAGGED).status_code == 403
    assert [one.content for one in rig.mira.recall(user=rig.user)] == ["I am [email]"]
    assert post("forget", fact=fact, replacement="Write to bo@example.com").status_code == 200
    assert [one.content for one in rig.mira.recall(user=rig.user)] == ["Write to [email]"]


@pytest.mark.parametrize("reply", [FLAGGED, BLOCKED], ids=["plugin", "provider"])
def test_a_summary_goes_on_after_a_stretch_that_is_refused(rig, reply):
    rig.model.replies.clear()
    with Sidecar(rig.http.base_url.netloc.decode(), timeout_s=60) as sidecar:
        bard = sidecar.persona(f"bard-{rig.user}")
        bard.set_character(prompt="You are a bard.", summarize=True, window_tokens=500)

        def play(answer="Aye."):
            with bard.turn(rig.user, "The caravan follows the river road. " * 8, conversation=f"{rig.user}/inn") as turn:
                turn.reply.write(answer)
            return turn.messages[-1]["content"]

        play(reply)
        wait_until(lambda: "Reply " in play().partition("The story so far")[2], "a summary")
