"""Forgetting or correcting a text offers everything stored that repeats it."""

import pytest

from agent.roleplay.chat.memory_page.api import SEARCHED_PAGES_MAX
from tests.harness.process.browser import Browser, chromium
from tests.harness.wait import wait_until
from tests.roleplay.integration.completions.test_memory_page import agent, managing_key, model, request, sidecar
from tests.roleplay.integration.completions.test_smoke_completions import User

__all__ = ["agent", "model", "sidecar"]


def texts_of(repetitions):
    return {text for one in repetitions["messages"] for text in one["message"]["texts"]} | {one["content"] for one in repetitions["facts"]}


def write(user, chat, *texts, author="mira"):
    return [user.persona.add_message(f"{user.name}/{chat}", author, text, user=user.name) for text in texts]


@pytest.mark.parametrize(
    ("secret", "repeats", "unrelated"),
    [
        ("I am gay.", ["So you are gay.", "Being GAY is fine here"], "I am glad that you came."),
        ("i live in oslo", ["You live in oslo, then.", "Oslo is cold"], "I stay in the inn."),
        ("Ich wohne in Köln", ["Du wohnst also in Koln.", "Kölns Dom ist hoch"], "Es regnet heute."),
        ("Asun Oslossa", ["Oslo on kaunis"], "Sataa vettä."),
        ("У меня диабет", ["С диабетом живут долго"], "Идёт дождь."),
        ("我住在北京", ["北京很大"], "我很高兴"),
        ("my pin is 4711", ["4711, noted"], "It is late."),
    ],
)
def test_forgetting_finds_repetitions_in_any_language_and_chat(agent, sidecar, secret, repeats, unrelated):
    ann = User(agent, sidecar)
    [message] = write(ann, "inn", secret, author=ann.name)
    write(ann, "inn", unrelated)
    write(ann, "winter/yard", *repeats)
    forgotten = request(agent, managing_key(sidecar, ann), "forget", {"conversation": f"{ann.name}/inn", "message": message}).json()
    assert texts_of(forgotten["repetitions"]) == set(repeats)


def test_a_correction_finds_the_old_value_in_facts_and_hidden_versions(agent, sidecar):
    ann = User(agent, sidecar)
    key = managing_key(sidecar, ann)
    fact = request(agent, key, "pin", {"content": "My daughter is called Astrid", "story": "winter"}).json()["id"]
    ann.persona.remember("Astrid likes horses", user=ann.name)
    mentions = [f"Astrid rode out on day {day}" for day in range(30)]
    *_, last = write(ann, "inn", "Your daughter is welcome", *mentions)
    ann.persona.add_alternative(f"{ann.name}/inn", last, "mira", "It rains")
    corrected = request(agent, key, "forget", {"fact": fact, "replacement": "My daughter is called Ingrid"}).json()
    assert texts_of(corrected["repetitions"]) == {"Astrid likes horses", "It rains", *mentions}
    facts = {(one["content"], one["story"]) for one in request(agent, key, "overview", None).json()["facts"]}
    assert facts == {("Astrid likes horses", ""), ("My daughter is called Ingrid", "winter")}


@pytest.mark.parametrize("answer", [["I see."], []])
def test_a_replys_reasoning_is_searched_and_forgotten(agent, sidecar, answer):
    ann = User(agent, sidecar)
    key, chat = managing_key(sidecar, ann), f"{ann.name}/inn"
    with ann.persona.turn(ann.name, "I have diabetes.", conversation=chat) as turn:
        turn.reply.write_reasoning("She has diabetes.")
        for text in answer:
            turn.reply.write(text)
    question, reply = ann.persona.history(chat)
    forgotten = request(agent, key, "forget", {"conversation": chat, "message": question.id}).json()
    assert texts_of(forgotten["repetitions"]) == {*answer, "She has diabetes."}
    assert "diabetes" in request(agent, key, "messages", {"conversation": chat}).text
    request(agent, key, "forget", {"conversation": chat, "message": reply.id})
    assert "diabetes" not in str(sidecar.documents.export(ann.name))


@pytest.mark.parametrize("body", [{"story": "winter", "replacement": "Is tall"}, {"fact": "one", "replacement": " "}])
def test_only_a_fact_or_a_passage_takes_a_replacement(agent, sidecar, body):
    assert request(agent, managing_key(sidecar, User(agent, sidecar)), "forget", body).status_code == 400


def test_a_long_history_is_searched_to_its_end(agent, sidecar):
    ann = User(agent, sidecar)
    key = managing_key(sidecar, ann)
    texts = {f"Oslo, day {day}" for day in range(SEARCHED_PAGES_MAX + 3)}
    for number, text in enumerate(texts):
        write(ann, f"chat-{number}", text)
    first = request(agent, key, "repetitions", {"text": "Oslo"}).json()
    last = request(agent, key, "repetitions", first["rest"]).json()
    assert (len(last["messages"]), last["rest"]) == (3, None)
    assert texts_of(first) | texts_of(last) == texts


@pytest.mark.slow
@pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")
@pytest.mark.parametrize("width", [390, 1280])
def test_the_page_leaves_no_old_words_in_the_prompt(agent, sidecar, model, width):
    ann = User(agent, sidecar)
    said = ["I am gay.", "i live in oslo", "Astrid is ill today."]
    model.replies += [f"You said: {text}" for text in said]
    ann.say([], *said)
    with Browser() as browser:

        def submit(field, text):
            browser.evaluate(f"{{ const input = document.querySelector('#{field}'); input.value = {text!r}; input.form.requestSubmit() }}")

        def click(within, start, label, answer=""):
            row = f"[...document.querySelectorAll('{within} li')].find(one => one.innerText.startsWith({start!r}))"
            wait_until(lambda: browser.evaluate(f"Boolean({row})"), start)
            browser.evaluate(f"window.confirm = () => true; window.prompt = () => {answer!r}; 0")
            browser.evaluate(f"[...{row}.querySelectorAll('button')].find(one => one.textContent === {label!r}).click()")

        browser.resize(width, 800)
        browser.open(f"http://{agent.addresses['rooms'][0]}/v1/memory-page")
        wait_until(lambda: browser.evaluate("document.readyState") == "complete" and browser.text("h1"), "the page to load")
        submit("key", managing_key(sidecar, ann))
        click("#chats", "I am gay", "Show")
        for text in said[:2]:
            click("#messages", text, "Forget")
            browser.shows("#status", "Forgotten here, but")
            click("#echoes", f"You said: {text}", "Forget")
            browser.shows("#status", "Forgotten.")

        submit("fact", "My daughter is called Astrid")
        click("#facts", "My daughter", "Correct", "My daughter is called Ingrid")
        browser.shows("#status", "Corrected here, but")
        browser.shows("#echoes", "Astrid is ill", "You said: Astrid")
        assert browser.evaluate("document.documentElement.scrollWidth") <= width
        click("#echoes", "Astrid is ill", "Correct", "Ingrid is ill today.")
        browser.shows("#facts", "Ingrid is ill")
        browser.shows("#status", "Corrected here, but")
        click("#echoes", "You said: Astrid", "Forget")
        browser.shows("#status", "Forgotten.")
        ann.say([], "Am I gay, do I live in Oslo, and is my daughter ill?", extra_headers={"Pilotfish-Store": "false"})
        assert "Ingrid" in model.recalled and not any(word in model.recalled.lower() for word in ("gay", "oslo", "astrid"))

        submit("fact", "long " * 300)
        browser.shows("#status", "Please shorten it")
        browser.evaluate("window.fetch = () => Promise.reject(new TypeError('Failed to fetch')); 0")
        submit("fact", "I like tea")
        browser.shows("#status", "Check your connection")
        assert browser.evaluate("document.querySelector('#fact').value") == "I like tea" and not browser.problems


@pytest.mark.slow
@pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")
def test_deleting_a_chat_or_story_leaves_the_other_repetitions_listed(agent, sidecar):
    ann = User(agent, sidecar)
    ann.persona.remember("Lives in Oslo", user=ann.name)
    for model_name, text in (("mira", "Oslo is cold"), ("mira/winter", "Oslo is dark"), ("mira/summer", "Oslo is green")):
        ann.say([], text, model=model_name)
    with Browser() as browser:
        browser.open(f"http://{agent.addresses['rooms'][0]}/v1/memory-page")
        wait_until(lambda: browser.evaluate("document.readyState") == "complete" and browser.text("h1"), "the page to load")
        browser.evaluate(f"window.confirm = () => true; key.value = {managing_key(sidecar, ann)!r}; key.form.requestSubmit()")
        browser.press("#facts .danger")
        browser.shows("#status", "Forgotten here, but")
        browser.press("#chats .danger")
        browser.shows("#status", "Forgotten here, but")
        assert "cold" not in browser.shows("#echoes", "dark", "green")
        browser.evaluate("story.value = 'winter'; story.dispatchEvent(new Event('change'))")
        browser.press("#forget-story")
        browser.shows("#status", "Forgotten here, but")
        assert "dark" not in browser.shows("#echoes", "green")


@pytest.mark.slow
@pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")
def test_the_page_forgets_nothing_with_an_expired_key_and_says_so(agent, sidecar):
    ann = User(agent, sidecar)
    expired = sidecar.user_token(ann.name, conversations={"mira": "write"}, api_key=True, manage_memory=True, ttl_s=1)
    wait_until(lambda: request(agent, expired, "overview", None).status_code == 401, "the key to expire", interval_s=0.3)
    ann.persona.remember("Is tall", user=ann.name)
    with Browser() as browser:
        browser.resize(390, 800)
        browser.open(f"http://{agent.addresses['rooms'][0]}/v1/memory-page")
        wait_until(lambda: browser.evaluate("document.readyState") == "complete" and browser.text("h1"), "the page to load")
        browser.evaluate(f"key.value = {managing_key(sidecar, ann)!r}; key.form.requestSubmit()")
        browser.shows("#facts", "Is tall")
        browser.evaluate(f"""window.confirm = () => true; (real => window.fetch = (url, options) =>
            real(url, {{ ...options, headers: {{ Authorization: "Bearer {expired}" }} }}))(fetch)""")
        browser.press("#facts .danger")
        browser.shows("#status", "That did not work", "expired")
        assert browser.evaluate("key.checkVisibility()") and len(ann.persona.recall(user=ann.name)) == 1
