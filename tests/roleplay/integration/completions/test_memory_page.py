"""A user sees, pins and forgets on the memory page."""

import threading

import httpx
import pytest

from agent.documents.replication.core.partitions import partition_of
from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import BREAK, ScriptedModel
from tests.harness.process.browser import Browser, chromium
from tests.harness.wait import wait_until
from tests.roleplay.integration.completions.test_smoke_completions import User, model_says, user_says

ACTIONS = {
    "overview": None,
    "recall": {"question": "Who?"},
    "pin": {"content": "Is tall"},
    "forget": {"story": "winter"},
    "repetitions": {"text": "Is tall"},
}
PHONE_WIDTH = 360


@pytest.fixture(scope="module")
def model():
    with ScriptedModel() as server:
        yield server


@pytest.fixture(scope="module")
def agent(model, tmp_path_factory):
    with AgentProcess({**model.sections(oren={}), "documents": {"data": str(tmp_path_factory.mktemp("page"))}}) as process:
        yield process


@pytest.fixture(scope="module")
def sidecar(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as client:
        yield client


def managing_key(sidecar, user):
    grants = {"mira": "write", "finn": "write", "oren": "read"}
    return sidecar.user_token(user.name, conversations=grants, api_key=True, manage_memory=True)


def request(agent, key, action, body, persona="mira", **query):
    url = f"http://{agent.addresses['rooms'][0]}/v1/memory/{persona}/{action}"
    options = {"json": body, "params": query, "headers": {"Authorization": f"Bearer {key}"}, "timeout": 60, "trust_env": False}
    return httpx.request("GET" if body is None else "POST", url, **options)


@pytest.mark.parametrize("ending", ["revocation", "erasure"])
def test_each_route_needs_the_grant_the_persona_and_a_valid_key(agent, sidecar, ending):
    ann = User(agent, sidecar)
    key = managing_key(sidecar, ann)

    def statuses(key, **options):
        actions = {**ACTIONS, "messages": {"conversation": f"{ann.name}/inn"}}
        return {request(agent, key, action, body, **options).status_code for action, body in actions.items()}

    assert statuses(key) == {200}
    assert statuses(ann.key) == statuses(key, persona="oren") == statuses(key, user="bob") == {403}
    end = sidecar.revoke_api_keys if ending == "revocation" else sidecar.documents.erase
    end(ann.name)
    assert statuses(key) == {401}


def test_a_user_cannot_see_or_forget_a_neighbours_memory(agent, sidecar):
    ann = User(agent, sidecar)
    names = (f"{ann.name}{number}" for number in range(10_000))
    neighbour = User(agent, sidecar, next(name for name in names if partition_of(name) == partition_of(ann.name)))
    neighbour.say([], "My sister is called Liv.", model="mira/winter")
    fact = neighbour.persona.remember("Has a sister", user=neighbour.name, metadata={"only_in_story": "winter"})
    lore = neighbour.persona.remember("The inn has a sister inn.", lore=True)
    key = managing_key(sidecar, ann)
    assert request(agent, key, "overview", None).json() == {"user": ann.name, "chats": [], "facts": [], "more": False}
    assert request(agent, key, "recall", {"question": "sister", "story": "winter"}).json() == {"facts": [], "passages": []}
    assert request(agent, key, "repetitions", {"text": "sister"}).json() == {"facts": [], "messages": [], "rest": None}
    attempts = [{"fact": fact}, {"fact": lore}, {"conversation": neighbour.chat}, {"story": "winter"}]
    assert [request(agent, key, "forget", what).status_code for what in attempts] == [404, 404, 403, 200]
    assert neighbour.message_counts() == [2] and len(neighbour.persona.recall(user=neighbour.name)) == 1
    neighbour.persona.forget(lore)


@pytest.mark.parametrize("forgotten", [0, 1, 2, 3])
def test_a_forgotten_passage_stays_forgotten_while_its_chat_goes_on(agent, sidecar, model, forgotten):
    ann = User(agent, sidecar)
    texts = ["My sister is Liv.", "Your sister has a fine name.", "My brother is Bo.", "Your brother sounds kind."]
    model.replies += texts[1::2]
    transcript = ann.say([], *texts[::2])
    what = {"conversation": ann.chat, "message": ann.history()[forgotten].id}
    assert request(agent, managing_key(sidecar, ann), "forget", what).status_code == 200
    ann.say(transcript, "It rains.", "It snows.")
    ann.say([], "Tell me about my sister and brother")
    assert [text for text in texts if text not in model.recalled] == [texts[forgotten]] and ann.message_counts() == [2, 8]


def test_a_forgotten_passage_leaves_the_title_that_was_made_from_it(agent, sidecar):
    ann = User(agent, sidecar)
    key = managing_key(sidecar, ann)
    ann.say([], "My  address is 12 Harbour Lane.", "It rains.")
    first, _, second, _ = ann.history()
    for message, is_shown in ((second, True), (first, False)):
        assert request(agent, key, "forget", {"conversation": ann.chat, "message": message.id}).status_code == 200
        assert ("Harbour" in request(agent, key, "overview", None).text) == is_shown


def test_a_passage_forgotten_at_a_fork_stays_forgotten_on_the_other_branch(agent, sidecar, model):
    ann = User(agent, sidecar)
    model.replies.append("Your sister is Liv.")
    original = ann.say([], "Hello.", "It rains.", "It snows.", "It thaws.", "It blooms.")
    ann.say(original[:2], "Let us sail instead.")
    fork = ann.history()[1]
    assert len(fork.alternatives) == 2
    assert request(agent, managing_key(sidecar, ann), "forget", {"conversation": ann.chat, "message": fork.id}).status_code == 200
    assert [message.content for message in ann.history()][:3] == ["Hello.", "", "Let us sail instead."]
    ann.say(original, "It is summer.")
    ann.say([], "Who is my sister, and does it thaw?")
    assert "thaws" in model.recalled and "Liv" not in model.recalled


def test_messages_dropped_far_back_are_recalled_only_in_other_chats_until_forgotten(agent, sidecar, model):
    ann = User(agent, sidecar)
    original = ann.say([], "Hello.", "My address is Harbour Lane.", "It snows.", "It thaws.")
    address = {"conversation": ann.chat, "message": ann.history()[2].id}
    branch = original[:2]
    for question in ("Guess where the address could be.", "Tell me my address."):
        branch = ann.say(branch, question)
        assert "Harbour" not in model.recalled
    ann.say([], "What is my address?")
    assert "Harbour" in model.recalled
    assert request(agent, managing_key(sidecar, ann), "forget", address).status_code == 200
    ann.say([], "Do you know my address?")
    assert "Harbour" not in model.recalled


def test_a_question_shows_each_pinned_fact_that_its_prompt_has(agent, sidecar, model):
    ann = User(agent, sidecar)
    key = managing_key(sidecar, ann)
    facts = [f"Has visited town {number}." for number in range(12)]
    for fact in facts:
        request(agent, key, "pin", {"content": fact})
    request(agent, key, "pin", {"content": "Wears a fur coat.", "story": "winter"})
    lore = ann.persona.remember("The inn is haunted.", lore=True, importance=1)
    ann.say([], "Hello.")
    shown = request(agent, key, "recall", {"question": "Hello."}).json()["facts"]
    ann.persona.forget(lore)
    assert sorted(one["content"] for one in shown) == sorted(facts)
    assert all(fact in model.recalled for fact in facts)


def test_forgetting_a_missing_chat_is_not_acknowledged(agent, sidecar):
    ann = User(agent, sidecar)
    ann.say([], "Hello.")
    key = managing_key(sidecar, ann)
    names = (ann.chat[:-1], ann.chat, ann.chat)
    assert [request(agent, key, "forget", {"conversation": name}).status_code for name in names] == [404, 200, 404]


@pytest.mark.parametrize("pin", [{"content": " \n"}, {"content": "Is tall", "story": "winter\n"}, {"content": "Is tall", "story": "a\tb"}])
def test_a_pin_that_no_chat_could_use_is_refused(agent, sidecar, pin):
    assert request(agent, managing_key(sidecar, User(agent, sidecar)), "pin", pin).status_code == 400


@pytest.mark.slow
@pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")
def test_the_page_works_at_a_phones_width(agent, sidecar, model, tmp_path):
    ann = User(agent, sidecar)
    ann.say([], "My address is 12 Harbour Lane. <img src=x onerror=alert(1)>")
    ann.say([], "My horse is called Frost.", model="mira/winter")
    with Browser() as browser:

        def submit(field, text):
            browser.evaluate(f"{{ const input = document.querySelector('#{field}'); input.value = {text!r}; input.form.requestSubmit() }}")

        def click(selector):
            browser.evaluate(f"window.confirm = () => true; document.querySelector({selector!r}).click()")

        browser.resize(PHONE_WIDTH, 740)
        browser.open(f"http://{agent.addresses['rooms'][0]}/v1/memory-page")
        wait_until(lambda: browser.evaluate("document.readyState") == "complete" and browser.text("h1"), "the page to load")
        submit("key", managing_key(sidecar, ann))
        browser.shows("#chats", "My address")
        submit("fact", "I am afraid of the sea")
        browser.shows("#facts", "afraid of the sea")
        submit("question", "What is my address?")
        browser.shows("#recalled", "12 Harbour Lane. <img", "afraid of the sea")
        (tmp_path / "page.png").write_bytes(browser.screenshot(PHONE_WIDTH))
        assert browser.evaluate("document.documentElement.scrollWidth") <= PHONE_WIDTH
        browser.evaluate("window.confirm = (text) => { window.asked = text; return false }; 0")
        browser.evaluate("document.querySelector('#recalled li:nth-child(2) .danger').click()")
        assert "Harbour Lane" in browser.evaluate("window.asked")
        assert "Harbour" in str(ann.persona.context(ann.name, "What is my address?"))
        click("#recalled li:nth-child(2) .danger")
        browser.shows("#status", "Forgotten")
        ann.say([], "Where do I live, at which address?", extra_headers={"Pilotfish-Store": "false"})
        assert "afraid of the sea" in model.recalled and "Harbour" not in model.recalled

        click("#chats button")
        browser.shows("#messages", "Reply")
        assert "Harbour" not in browser.text("#messages")
        click("#messages .danger")
        browser.shows("#messages", "Nothing is stored here")

        browser.evaluate("{ const it = document.querySelector('#story'); it.value = 'winter'; it.dispatchEvent(new Event('change')) }")
        browser.shows("#chats", "Frost")
        click("#forget-story")
        wait_until(lambda: "Frost" not in browser.text("#chats"), "the story to go")
        assert "Untitled chat" in browser.text("#chats") and "Harbour" not in browser.text("#chats")
        click("#chats .danger")
        browser.shows("#chats", "No chats yet")
        click("#facts .danger")
        browser.shows("#facts", "No facts yet")
        assert ann.message_counts() == []

        sidecar.persona("finn").set_character(prompt="You are Finn.", user=ann.name)
        ann.say([], "I keep bees.", model="finn")
        sidecar.persona("finn").delete_character(user=ann.name)
        browser.evaluate("window.prompt = () => 'finn'")
        browser.evaluate("{ const it = document.querySelector('#persona'); it.value = ''; it.dispatchEvent(new Event('change')) }")
        browser.shows("#chats", "I keep bees")
        assert not browser.problems


@pytest.mark.slow
@pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")
@pytest.mark.parametrize("width", [390, 1280])
def test_the_page_offers_the_replies_that_repeat_a_fact_and_corrects_one(agent, sidecar, width):
    ann = User(agent, sidecar)
    for text in ("My sister is called Liv.", "Liv is a fine name for a sister", *(f"The rain goes on, day {day}" for day in range(30))):
        ann.persona.add_message(f"{ann.name}/tales", "mira" if text.startswith("Liv") else ann.name, text, user=ann.name)
    with Browser() as browser:

        def press(selector):
            browser.evaluate(f"window.confirm = () => true; document.querySelector({selector!r}).focus()")
            browser.key("Enter")

        def submit(field, text):
            browser.evaluate(f"document.querySelector('#{field}').value = {text!r}")
            press(f"#{field}")

        browser.resize(width, 400)
        browser.open(f"http://{agent.addresses['rooms'][0]}/v1/memory-page")
        wait_until(lambda: browser.evaluate("document.readyState") == "complete" and browser.text("h1"), "the page to load")
        submit("key", f" “{managing_key(sidecar, ann)}” ")
        browser.shows("#chats", "Show")
        press("#chats button")
        browser.shows("#chat", "32 messages", "My sister")
        wait_until(lambda: 0 <= browser.evaluate("document.querySelector('#chat-title').getBoundingClientRect().top") < 200, "the chat")
        press("#messages .danger")
        assert "rain" not in browser.shows("#echoes", "Liv is a fine name")
        press("#echoes .danger")
        browser.shows("#chat", "30 messages")
        wait_until(lambda: "Liv" not in browser.text("body"), "the name to go")
        assert "Liv" not in str(ann.persona.context(ann.name, "Who is my sister?"))

        submit("fact", "I am afraid of the sea")
        browser.shows("#facts", "Correct")
        browser.evaluate("window.prompt = () => 'I love the sea'; 0")
        press("#facts button")
        browser.shows("#status", "Corrected")
        assert browser.text("section:focus h2") == "Facts"
        assert [one.content for one in ann.persona.recall(user=ann.name)] == ["I love the sea"]
        assert browser.evaluate("document.documentElement.scrollWidth") <= width and not browser.problems


@pytest.mark.parametrize("removal", ["forget", "delete"])
@pytest.mark.parametrize("then", ["writes", "continues", "swipes"])
def test_a_removed_passage_leaves_the_export_and_no_transcript_restores_it(agent, sidecar, model, removal, then):
    ann = User(agent, sidecar)
    start = ann.say([], "Hello.", "It rains.")
    model.replies += ["So you live in Harbour Lane.", "I have noted Harbour Lane."]
    transcript = ann.say(start, "My address is Harbour Lane.")
    ann.send(transcript[:-1])
    assert "Harbour" in str(sidecar.documents.export(ann.name))
    for message in ann.history()[-2:]:
        if removal == "delete":
            ann.persona.delete_message(ann.chat, message.id)
        else:
            request(agent, managing_key(sidecar, ann), "forget", {"conversation": ann.chat, "message": message.id})
    if then == "continues":
        model.replies.append(" The fire crackles.")
        ann.send(transcript)
        transcript[-1]["content"] += " The fire crackles."
    elif then == "swipes":
        transcript = ann.say(transcript[:-1], None)
    ann.say(transcript, "Tell me a tale.", "Thanks.")
    assert "Harbour" not in str(sidecar.documents.export(ann.name))
    assert len(ann.message_counts()) == 1 and ann.history()[-2].content == "Thanks."


@pytest.mark.parametrize("earlier", [[], ["Hello."]])
def test_a_message_deleted_in_the_client_is_hidden_until_the_user_forgets_it(agent, sidecar, model, earlier):
    ann = User(agent, sidecar)
    start = ann.say([{"role": "assistant", "content": "Welcome."}], *earlier)
    model.replies += ["So you live in Harbour Lane.", "I have noted Harbour Lane."]
    secret = ann.say(ann.say(start, "My address is Harbour Lane.")[:-1], None)
    later = ann.say(secret, "It rains.")[len(secret) :]
    later = ann.say(start + later, "It snows.", "It thaws.", "It blooms.")[len(start) :]
    assert "Harbour" not in str(ann.stored())
    assert "Harbour" not in str(ann.persona.context(ann.name, "What is my address?"))

    key = managing_key(sidecar, ann)
    listed = request(agent, key, "messages", {"conversation": ann.chat}).json()["messages"]
    hidden = [message for message in listed if "Harbour" in str(message["texts"])]
    assert [sorted(message["texts"]) for message in hidden] == [
        ["My address is Harbour Lane."],
        ["I have noted Harbour Lane.", "So you live in Harbour Lane."],
    ]
    for message in hidden:
        request(agent, key, "forget", {"conversation": ann.chat, "message": message["id"]}).raise_for_status()
    ann.say(secret + later, "Good night.")
    assert "Harbour" not in str(sidecar.documents.export(ann.name))


def test_a_long_chat_is_listed_in_pages_and_only_for_its_user(agent, sidecar):
    ann = User(agent, sidecar)
    chat = f"{ann.name}/old"
    messages = [{"id": str(number), "author": ann.name, "time": number + 1, "content": f"Line {number}"} for number in range(130)]
    ann.persona.import_messages(chat, messages, user=ann.name)
    latest = request(agent, managing_key(sidecar, ann), "messages", {"conversation": chat}).json()
    first = request(agent, managing_key(sidecar, ann), "messages", {"conversation": chat, "before": latest["earlier"]}).json()
    assert [one["id"] for one in first["messages"] + latest["messages"]] == [one["id"] for one in messages]
    assert first["earlier"] == ""
    assert request(agent, managing_key(sidecar, User(agent, sidecar)), "messages", {"conversation": chat}).status_code == 403


@pytest.mark.parametrize("method", ["edit_message", "add_message"])
def test_a_backends_edit_holds_against_the_clients_copy(agent, sidecar, method):
    ann = User(agent, sidecar)
    transcript = ann.say([], "My card is 4111 1111, so please book the room.", "Is breakfast included?")
    masked = "My card is [removed], so please book the room."
    question = ann.history()[0]
    if method == "edit_message":
        ann.persona.edit_message(ann.chat, question.id, content=masked)
    else:
        ann.persona.add_message(ann.chat, ann.name, masked, id=question.id)
    ann.say(transcript, "Thank you.", "Good night.")
    assert "4111 1111" not in str(sidecar.documents.export(ann.name))
    assert [message.content for message in ann.history()[::2]] == [masked, "Is breakfast included?", "Thank you.", "Good night."]


def test_a_named_fork_of_an_old_chat_restores_no_forgotten_passage(agent, sidecar):
    ann = User(agent, sidecar)
    transcript = ann.say([], "Hello.", "My address is Harbour Lane.", "It rains.")
    request(agent, managing_key(sidecar, ann), "forget", {"conversation": ann.chat, "message": ann.history()[2].id})
    for text in ("I like tea.", "I own a boat.", "It snows."):
        ann.say([], text)
    ann.say(transcript, "Tell me a tale.", extra_headers={"Pilotfish-Chat": "fork"})
    assert "Harbour" not in str(sidecar.documents.export(ann.name))


@pytest.mark.parametrize("removal", ["forget", "delete"])
def test_new_metadata_restores_no_removed_message(agent, sidecar, model, removal):
    ann = User(agent, sidecar)
    transcript = ann.say([], "Hello.")
    model.replies.append("I have noted Harbour Lane.")
    transcript = ann.say(transcript, "It rains.")
    reply = ann.history()[-1].id
    if removal == "forget":
        request(agent, managing_key(sidecar, ann), "forget", {"conversation": ann.chat, "message": reply})
    else:
        ann.persona.delete_message(ann.chat, reply)
    ann.persona.edit_message(ann.chat, ann.history()[-1].id, metadata={"liked": True})
    assert ann.history()[-1].metadata["liked"] is True
    ann.say(transcript, "It snows.")
    assert "Harbour" not in str(sidecar.documents.export(ann.name))


def test_a_reply_that_is_deleted_before_its_first_checkpoint_stays_away(agent, sidecar, model):
    ann = User(agent, sidecar)
    transcript = [*ann.say([], "Hello."), user_says("It rains.")]
    text = "I have noted Harbour Lane."
    resume = threading.Event()
    model.replies.append([text, resume, BREAK])
    with ann.send(transcript, stream=True):
        wait_until(lambda: len(ann.history()) == 4, "the reply to start")
        reply = ann.history()[-1].id
        assert next(ann.persona.follow_message(ann.chat, reply)) == text
        ann.persona.delete_message(ann.chat, reply)
    resume.set()
    ann.say([*transcript, model_says(text)], "It snows.")
    assert "Harbour" not in str(sidecar.documents.export(ann.name))


def test_the_response_reports_that_a_forgotten_messages_edit_is_not_stored(agent, sidecar):
    ann = User(agent, sidecar)
    transcript = ann.say([], "Hello.", "My address is Harbour Lane.", "It rains.")
    passage = {"conversation": ann.chat, "message": ann.history()[2].id}
    request(agent, managing_key(sidecar, ann), "forget", passage)
    transcript = ann.say(transcript, "It snows.")
    assert "Pilotfish-Skipped" not in ann.headers
    transcript[2] = user_says("I live in Harbour Lane.")
    ann.say(transcript, "It thaws.")
    assert (ann.headers["Pilotfish-Stored"], ann.headers["Pilotfish-Skipped"]) == ("true", "1")
    assert "Harbour" not in str(sidecar.documents.export(ann.name))


def test_a_deleted_turn_stays_away_although_its_question_was_edited(agent, sidecar):
    ann = User(agent, sidecar)
    start = ann.say([], "Hello.", "It rains.")
    ann.say(start, "My address is unknown.")
    transcript = ann.say(start, "My address is Harbour Lane.")
    for message in reversed(ann.history()[4:]):
        ann.persona.delete_message(ann.chat, message.id)
    ann.say(transcript, "It snows.")
    assert "Harbour" not in str(sidecar.documents.export(ann.name))
    assert "It snows." in str(ann.stored())
