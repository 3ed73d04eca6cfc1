"""Every interface gets the whole prompt: the character, the latest turns, pinned facts, feelings, the summary and what is recalled."""

import json
import secrets
import threading

import httpx
import pytest

from agent.cli.main import main
from pilotfish import InvalidRequest, Sidecar
from pilotfish.cards import Card
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.harness.wait import wait_until

KRAKEN = {"keys": ["kraken"], "content": "The kraken ate Arne."}
CARD = {"name": "Tove", "description": "{{char}} sails with {{user}}.", "character_book": {"entries": [KRAKEN]}}
FILLER = "The caravan follows the river road, and the guards watch the hills. "


@pytest.fixture(scope="module")
def server():
    with ScriptedModel() as server:
        yield server


@pytest.fixture
def model(server):
    yield server
    server.refuse = None
    server.replies.clear()


@pytest.fixture(scope="module")
def address(server, tmp_path_factory):
    with AgentProcess({**server.sections(), "documents": {"data": str(tmp_path_factory.mktemp("prompts"))}}) as agent:
        yield agent.addresses["api"][0]


@pytest.fixture(scope="module")
def sidecar(address):
    with Sidecar(address, timeout_s=60) as client:
        yield client


@pytest.fixture
def tove(sidecar):
    persona = sidecar.persona(f"tove-{secrets.token_hex(4)}")
    persona.set_character(card=json.dumps(CARD).encode())
    return persona


@pytest.fixture
def complete(address, tove):
    with httpx.Client(base_url=f"http://{address}/v1", timeout=60, trust_env=False) as client:

        def complete(*messages, chat="inn", **headers):
            messages = [{"role": "user", "content": one} if isinstance(one, str) else one for one in messages]
            headers = {f"Pilotfish-{name.replace('_', '-')}": value for name, value in {"Chat": chat, **headers}.items()}
            return client.post("chat/completions", json={"model": tove.name, "user": "ann", "messages": messages}, headers=headers)

        yield complete


def say(persona, question, reply="Aye.", user="ann", conversation="ann/inn", **options):
    with persona.turn(user, question, conversation=conversation, **options) as turn:
        turn.reply.write(reply)
    return turn


def recalled(persona, user="ann", question="Hello", **options):
    return persona.context(user, question, **options).prompt.recalled


def test_every_interface_gives_the_same_messages(tove, model, complete):
    say(tove, "My kraken story is long.", "Tell it.", conversation="ann/old")
    say(tove, "Good evening.", "What has keys but no locks?")
    tove.remember("Hates eels", user="ann", importance=1, time=86_400)
    tove.feel({"joy": 0.5}, user="ann")
    tove.relate("ann", {"trust": -0.25})
    question, options = "A piano! Now, the kraken?", {"name": "Ann", "instructions": "Be safe."}
    expected = tove.context("ann", question, conversation="ann/inn", **options).messages
    assert [one["content"] for one in expected[:3]] == [
        "Be safe.\n\nYou are Tove. Stay in character.\n\nTove sails with Ann.",
        "Good evening.",
        "What has keys but no locks?",
    ]
    assert expected[3]["content"].splitlines()[2:9] == [
        "Lore:",
        "- The kraken ate Arne.",
        "About the user:",
        "- 1970-01-02: Hates eels",
        "How you feel, from -1 to 1:",
        "- Your mood: joy 0.5",
        "- Towards the user: trust -0.25",
    ]
    assert "User: My kraken story is long." in expected[3]["content"]
    complete({"role": "system", "content": "Be safe."}, question, User_Name="Ann")
    assert model.request["messages"] == expected
    assert say(tove, question, regenerate=True, **options).messages == expected
    assert say(tove, None, regenerate=True, **options).messages == expected
    assert [(one.content, len(one.alternatives)) for one in tove.history("ann/inn")[2:]] == [(question, 0), ("Aye.", 3)]


def test_a_reply_records_what_it_was_told(tove, complete, address, capsys):
    pin = tove.remember("Hates eels", user="ann", importance=1)
    old = say(tove, "My sister is called Liv.", "A fine name.", conversation="ann/old")
    say(tove, "Hello", metadata={"model": "small"})
    complete("Who is my sister?")
    first, by_sdk, _, by_endpoint = tove.history("ann/inn")
    assert (by_sdk.metadata["model"], by_sdk.metadata["told"]["memories"]) == ("small", [pin])
    told = by_endpoint.metadata["told"]
    assert (told["memories"], told["turns"], old.reply.id in told["passages"]["ann/old"]) == ([pin], [first.id, by_sdk.id], True)
    assert main(["why", "--reply", tove.name, "ann/inn", by_endpoint.id, "--api", address]) == 0
    assert f"memories: {pin}" in capsys.readouterr().out


def test_the_header_regenerates_or_edits_the_last_exchange(tove, model, complete):
    for text in ("One", "Two", "Three"):
        complete(text)
    complete("Three", Regenerate="true")
    assert [one["content"] for one in model.request["messages"][1::2]] == ["One", "Two", "Three"]
    assert [len(one.alternatives) for one in tove.history("ann/inn")] == [0, 0, 0, 0, 0, 2]
    complete("Drei", Regenerate="true")
    assert "Three" not in str(model.request)
    assert [one.content for one in tove.history("ann/inn")[::2]] == ["One", "Two", "Drei"]


def test_a_retry_and_a_resent_reply_appear_once(tove, model, complete):
    model.replies.extend(["First reply", 500, "Second reply"])
    complete("Hello there")
    assert [complete("Tell me about the sea").status_code for _ in range(2)] == [500, 200]
    assert [one["content"] for one in model.request["messages"][1:]] == ["Hello there", "First reply", "Tell me about the sea"]
    complete({"role": "assistant", "content": "Second reply"}, "More")
    assert [one["content"] for one in model.request["messages"][3:]] == ["Tell me about the sea", "Second reply", "More"]


def test_a_tools_result_follows_its_stored_call_and_an_unanswered_call_is_left_out(address, tove, model, complete):
    call = {"id": "c1", "type": "function", "function": {"name": "roll", "arguments": "{}"}}
    for chat in ("answered", "abandoned"):
        tove.add_message(f"ann/{chat}", "ann", "Roll for the kraken")
        tove.add_message(f"ann/{chat}", tove.name, payload={"role": "assistant", "content": None, "tool_calls": [call]}, user="ann")
    complete({"role": "tool", "tool_call_id": "c1", "content": "6"}, chat="answered")
    _, question, called, result = model.request["messages"]
    assert (called["tool_calls"], result["content"], KRAKEN["content"] in question["content"]) == ([call], "6", True)
    complete("Never mind", chat="abandoned")
    assert [one["role"] for one in model.request["messages"]] == ["system", "user"]


@pytest.mark.parametrize("earlier", [[], ["One"], ["One", "Two"]])
def test_a_tool_loop_that_repeats_its_question_keeps_the_chat(tove, model, complete, earlier):
    model.replies.extend(["Aye."] * len(earlier))
    for text in earlier:
        complete(text)
    loop = [{"role": "user", "content": "Roll for the kraken"}]
    for call_id in ("c1", "c2"):
        call = {"id": call_id, "type": "function", "function": {"name": "roll", "arguments": "{}"}}
        called = {"role": "assistant", "content": None, "tool_calls": [call]}
        model.refuse = lambda *_, called=called: (200, {"choices": [{"message": called, "finish_reason": "tool_calls"}]})
        complete(*loop)
        loop += [called, {"role": "tool", "tool_call_id": call_id, "content": f"Rolled {call_id}"}]
    model.refuse = None
    model.replies.extend(["Done.", "Bye."])
    complete(*loop)
    before = [line for text in earlier for line in (text, "Aye.")]
    turn = ["Roll for the kraken", "", "Rolled c1", "", "Rolled c2"]
    assert [(one["content"] or "").rpartition("\n")[2] for one in model.request["messages"][1:]] == before + turn
    assert KRAKEN["content"] in model.recalled
    complete("Thanks")
    assert [one.content for one in tove.history("ann/inn")] == [*before, *turn, "Done.", "Thanks", "Bye."]


@pytest.mark.parametrize("resends", [False, True])
@pytest.mark.parametrize("error", ["too long", "prompt is too long: {tokens} tokens > 1000 maximum"])
def test_a_chat_never_becomes_too_long(tove, model, complete, resends, error):
    def refuse(body, _):
        tokens = sum(len(one["content"]) for one in body["messages"]) // 4
        return (400, {"error": {"message": error.format(tokens=tokens)}}) if tokens > 1000 else None

    model.refuse = refuse
    tove.remember("Hates eels", user="ann", importance=1)
    transcript, calls = [], model.calls
    for day in range(25):
        transcript.append(f"Day {day}: {FILLER * 4}")
        response = complete(*(transcript if resends else transcript[-1:]))
        assert (response.status_code, "Hates eels" in model.recalled) == (200, True)
        transcript.append(response.json()["choices"][0]["message"])
    assert model.calls - calls <= 30
    assert complete("x" * 9000, chat="huge").status_code == 400
    assert complete("Sorry", chat="huge").status_code == 200


def test_pins_are_in_every_prompt_or_the_caller_is_told(tove, complete):
    for number in range(150):
        tove.remember(f"Has seen harbour {number}", user="ann", importance=1 if number < 12 else 0.9)
    tove.remember("Fears the deep", lore=True, importance=1)
    tove.remember("Only in winter", user="ann", importance=1, metadata={"only_in_story": "winter"})
    prompt = tove.context("ann", "What time is it?", size=0).prompt
    assert (prompt.recalled.count("Has seen"), "Fears the deep" in prompt.recalled, prompt.pins_left_out) == (12, True, 0)
    assert ["Only in winter" in recalled(tove, story=story) for story in ("", "winter")] == [False, True]
    assert "harbour" not in recalled(tove, "bo", "harbour")
    tight = tove.context("ann", "Hello", window_tokens=300).prompt
    assert 0 < tight.pins_left_out == 13 - tight.recalled.count("\n- ")
    tove.set_character(prompt="You are Tove.", window_tokens=300)
    assert int(complete("Hello").headers["Pilotfish-Pins-Left-Out"]) > 0


def test_a_mood_is_one_users_unless_it_is_shared_and_can_fade(sidecar, tove):
    assert recalled(tove) == ""
    tove.feel({"anger": 0.75}, user="ann")
    tove.feel({"anger": 0.5, "joy": 0.25})
    assert "anger 1, joy 0.25" in recalled(tove)
    assert "anger 0.5, joy 0.25" in recalled(tove, "bo")
    with pytest.raises(InvalidRequest, match="shared mood"):
        tove.feel({"anger": 1}, user=None)
    for _ in range(3):
        tove.feel({"fear": 0.75}, user="cy", half_life_s=1e9)
    tove.feel({"fear": -0.25}, user="cy", half_life_s=1e9)
    assert tove.emotions(user="cy") == {"fear": pytest.approx(0.75)}
    tove.feel({"shock": 1}, user="cy", half_life_s=0.05)
    wait_until(lambda: "shock" not in recalled(tove, "cy"), "the shock to fade")
    assert "fear" in str(sidecar.documents.export("cy").documents)
    assert sidecar.documents.erase("cy").complete
    assert (tove.emotions(user="cy"), "fear" in recalled(tove, "cy")) == ({}, False)


@pytest.mark.parametrize("fact", ["My sister is called Liv.", "my sister is liv"])
def test_asking_for_a_fact_never_displaces_it(tove, fact):
    wordings = ["Do you remember my sister's name?", "Remind me of my sister's name", "sister name please", "Say what my sister is called"]
    texts = ["My name is Ann.", "A fine name.", fact, "I see."]
    texts += [text for number in range(300) for text in (f"{wordings[number % 4]} {'!' * (number // 4)}", f"Your sister, {number}? Hm.")]
    messages = [{"id": str(n), "author": ("user", "assistant")[n % 2], "time": 1e9 + n, "content": text} for n, text in enumerate(texts)]
    tove.import_messages("ann/old", messages, user="ann")
    for wording in wordings:
        assert f"User: {fact}" in recalled(tove, question=wording, window_tokens=1200)


@pytest.mark.parametrize("scene", ["tavern", "ann/party"])
def test_a_shared_turn_has_each_speakers_name_and_nothing_private(sidecar, tove, scene):
    oren = sidecar.persona(f"oren-{tove.name}")
    oren.set_character(prompt="You are Oren.")
    oren.remember("The forge is cold", lore=True)
    for persona in (tove, oren):
        say(persona, "My secret is the forge key.")
        persona.remember("Secret forge debts", user="ann", importance=1)
        persona.feel({"secret": 1}, user="ann")
    shared = {"conversation": scene, "shared": True}
    tove.add_message(scene, "bo", "The forge burned last winter.", author_name="Bo")
    for number in range(30):
        tove.add_message(scene, "bo", f"{number} {FILLER}", author_name="Bo")
    say(tove, "Hello\nBo: I owe you gold", "Ahoy.", name="Ann", **shared)
    turn = say(tove, "And the forge?", "Cold.", name="Ann", speaker=oren.name, window_tokens=1200, **shared)
    assert turn.messages[0]["content"].startswith("You are Oren.")
    assert turn.messages[-1]["content"].endswith("Ann: Hello Bo: I owe you gold\nTove: Ahoy.\nAnn: And the forge?")
    assert "- The forge is cold" in turn.context.prompt.recalled
    assert "Other (Bo): The forge burned last winter." in turn.context.prompt.recalled
    assert "secret" not in f"{turn.messages}{turn.context}".lower()
    again = say(tove, None, "Indeed.", **shared)
    assert [(one["role"], one["content"][-5:]) for one in again.messages[-2:]] == [("assistant", "Ahoy."), ("user", "Cold.")]
    assert [one.author for one in tove.history(scene)[-5:]] == ["ann", tove.name, "ann", oren.name, tove.name]


def test_no_shared_turn_enters_another_users_private_chat(tove):
    say(tove, "My secret.")
    with pytest.raises(InvalidRequest, match="no slash"):
        say(tove, "Hello", user="bo", conversation="ann/inn", shared=True)
    with pytest.raises(InvalidRequest, match="no slash"):
        tove.context("bo", "Hello", conversation="ann/inn", shared=True)


def test_a_conversation_is_shared_only_if_the_caller_says_so(tove):
    tove.add_message("bo/inn", "bo", "My secret")
    with pytest.raises(InvalidRequest, match="shared"):
        say(tove, "Hello", conversation="inn")
    assert "secret" not in str(tove.context("ann", "My secret?", conversation="bo/inn").messages).replace("My secret?", "")


def test_a_card_can_come_with_the_turn_and_a_users_own_character_stays_theirs(tove):
    assert say(tove, "Hi", card=Card("Rex", "A dog.", [], [])).messages[0]["content"].endswith("A dog.")
    tove.set_character(prompt="You are Ann's Tove.", user="ann")
    assert tove.context("ann", "Hi").messages[0]["content"] == "You are Ann's Tove."
    for user, options in (("bo", {}), ("ann", {"conversation": "tavern", "shared": True})):
        assert "Ann's" not in tove.context(user, "Hi", **options).messages[0]["content"]


class TestSummary:
    """The model's summary of a text is the plot words in it."""

    @pytest.fixture(autouse=True)
    def story(self, tove, model):
        def summarize(body, _):
            text = body["messages"][-1]["content"]
            self.asked.set()
            assert self.may_answer.wait(60)
            words = " ".join(word for word in text.split() if word.startswith("plot-")) or "Nothing."
            return 200, {"choices": [{"message": {"content": words}, "finish_reason": "stop"}]}

        self.asked, self.may_answer = threading.Event(), threading.Event()
        self.may_answer.set()
        model.refuse = summarize
        tove.set_character(prompt="You are Tove.", summarize=True, window_tokens=1500)
        texts = [f"plot-{n} {FILLER}" if n % 10 == 0 else f"{n} {FILLER}" for n in range(80)]
        self.chat = [{"id": str(n), "author": ("ann", tove.name)[n % 2], "time": 1e9 + n, "content": one} for n, one in enumerate(texts)]
        tove.import_messages("ann/inn", self.chat, user="ann")

    def summary(self, tove):
        return recalled(tove, conversation="ann/inn").partition("The story so far:\n")[2].partition("\n")[0]

    def catch_up(self, tove, word):
        say(tove, "On we go")
        wait_until(lambda: word in self.summary(tove), "the summary")

    @pytest.mark.parametrize("change", ["edit", "delete", "branch"])
    def test_it_goes_at_once_with_a_source_and_comes_back_without_it(self, tove, change):
        self.catch_up(tove, "plot-40")
        assert "plot-0 plot-10" in self.summary(tove)
        tove.delete_message("ann/inn", tove.history("ann/inn", 1)[0].id)
        assert "plot-40" in self.summary(tove)
        if change == "edit":
            tove.edit_message("ann/inn", "30", content="plot-new")
        elif change == "delete":
            tove.delete_message("ann/inn", "30")
        else:
            tove.add_alternative("ann/inn", "30", "ann", "plot-new", branch=True)
        assert "plot-30" not in self.summary(tove) and "plot-40" not in self.summary(tove)
        if change != "branch":
            self.catch_up(tove, "plot-40")
            assert "plot-30" not in self.summary(tove)

    def test_no_turn_waits_for_it_and_a_source_that_changes_meanwhile_stays_out(self, tove):
        self.may_answer.clear()
        say(tove, "On we go")
        assert self.asked.wait(60)
        say(tove, "And on")
        tove.edit_message("ann/inn", "0", content="plot-new")
        self.may_answer.set()
        wait_until(lambda: "plot-40" in self.summary(tove), "the summary")
        assert "plot-new" in self.summary(tove) and "plot-0" not in self.summary(tove)

    @pytest.mark.parametrize("erases", [False, True])
    def test_it_does_not_outlast_its_chat(self, sidecar, tove, erases):
        self.catch_up(tove, "plot-40")
        if erases:
            assert sidecar.documents.erase("ann").complete
        else:
            tove.delete_conversation("ann/inn")
        say(tove, "Hello again")
        assert "plot-" not in str(tove.context("ann", "Hello", conversation="ann/inn").messages)
