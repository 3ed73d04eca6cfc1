"""What players do by mistake, or with a bad connection, loses nothing. In a real browser, at a phone's width and a laptop's."""

import json

import httpx
import pytest

from tests.harness.process.browser import Browser, chromium
from tests.harness.roleplay import click, lines, say, settle, single_tavern, type_line
from tests.harness.wait import wait_until
from tests.roleplay.integration.examples.test_roleplay_api import card, charx, png

pytestmark = [pytest.mark.slow, pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")]
OWN = "#story article:not(.persona)"


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with single_tavern(tmp_path_factory.mktemp("documents")) as address:
        yield address


@pytest.fixture(scope="module")
def browser():
    with Browser() as opened:
        yield opened


@pytest.fixture(params=[390, 1280])
def tab(browser, url, request):
    """A new player in a private chat."""
    browser.open("about:blank")
    browser.call("Storage.clearDataForOrigin", origin=url, storageTypes="all")
    browser.resize(request.param, 800)
    browser.open(f"{url}/?player=Eve")
    press(browser, "Enter")
    choose(browser, "A private word")
    yield browser
    assert browser.evaluate("document.documentElement.scrollWidth") <= request.param


def button(label, within):
    buttons = f"[...document.querySelectorAll({json.dumps(within + ' button')})]"
    return f"{buttons}.findLast(one => one.textContent === {json.dumps(label)} && !one.disabled && one.checkVisibility())"


def press(tab, label, within="body"):
    """Like `click`, with the keyboard."""
    focus = f"(button => (button?.focus(), button === document.activeElement))({button(label, within)})"
    wait_until(lambda: tab.evaluate(focus), f"the button {label} to take the focus")
    tab.key("Enter")


def double_click(tab, label, within="body"):
    twice = "[1, 2].map(detail => button.dispatchEvent(new MouseEvent('click', { detail, bubbles: true })))"
    wait_until(lambda: tab.evaluate(f"(button => Boolean(button && {twice}))({button(label, within)})"), f"the button {label}")


def show_panel(tab, name):
    wait_until(lambda: tab.text("#title"), "the tavern")
    tab.evaluate(f"document.querySelector('#show-{name}').click()")


def choose(tab, label, within="#library"):
    show_panel(tab, "library")
    press(tab, label, within)


def call(tab, url, path):
    headers = {"Authorization": f"Bearer {tab.evaluate('localStorage.token')}"}
    return httpx.get(f"{url}/api/{path}", headers=headers, timeout=60, trust_env=False)


def edit_first(tab, text):
    tab.evaluate(f"[...document.querySelector('{OWN}').querySelectorAll('button')].find(one => one.textContent === 'Edit').click()")
    type_line(tab, text)
    tab.key("Enter")
    wait_until(lambda: len(lines(tab)) == 2 and lines(tab)[0] == text, "the new branch")
    settle(tab)


def test_deleting_a_version_brings_back_the_other_with_its_conversation(tab, url):
    for text, reply in (("A secret", "Tell me more"), ("Any dragons?", "Lower your voice"), ("I bring gold", "my attention")):
        say(tab, text, reply)
    before = lines(tab)
    edit_first(tab, "Sing a song")
    tab.shows("#title", "Sing a song")
    press(tab, "Delete", OWN)
    tab.shows("#question", "and the 1 message after it")
    press(tab, "Delete them")
    wait_until(lambda: lines(tab) == before, "the first version")

    double_click(tab, "Regenerate")
    tab.shows("#story", "2/2", "out of sight, Eve.")
    settle(tab)
    press(tab, "Delete")
    wait_until(lambda: lines(tab) == before and "/" not in tab.text("#story"), "the first reply alone")

    tab.evaluate(f"[...document.querySelector('{OWN}').querySelectorAll('button')].at(-1).click()")
    tab.shows("#question", "its 1 reply")
    press(tab, "Delete them")
    tab.shows("#title", "Any dragons?")
    exported = call(tab, url, "account/export").text
    assert "I bring gold" in exported and "A secret" not in exported and "Sing a song" not in exported


def test_a_draft_stays_with_its_chat_and_text_is_shown_as_typed(tab):
    type_line(tab, "For your ears only")
    choose(tab, "Common room")
    assert tab.evaluate("line.value") == ""
    tab.evaluate("history.back()")
    wait_until(lambda: tab.evaluate("line.value") == "For your ears only", "the draft")
    typed = "1999. That was my best year\n- 5 degrees, and 2*3*4 barrels"
    type_line(tab, typed)
    tab.key("Enter")
    tab.shows("#story", "That is barrel 2,")
    assert lines(tab)[0] == typed

    tab.evaluate(f"document.querySelector('{OWN} button').focus(); getSelection().selectAllChildren(document.querySelector('{OWN} p'))")
    tab.shows("#story", "That is barrel 15,")
    assert tab.evaluate("[getSelection().toString(), document.activeElement.textContent]") == [typed, "Edit"]
    press(tab, "Stop")


def test_a_send_whose_response_is_lost_is_stored_once(tab):
    tab.evaluate("""{
        const real = fetch;
        let losses = 1;
        window.fetch = async (url, options) => {
            const response = await real(url, options);
            if (url.includes("/messages") && options.method === "POST" && losses-- > 0) throw new TypeError("Failed to fetch");
            return response;
        };
    }""")
    type_line(tab, "Good evening")
    tab.key("Enter")
    tab.shows("#notice", "out of reach")
    tab.key("Enter")
    wait_until(lambda: lines(tab) == ["Good evening", "Tell me more, Eve."], "one message and its reply")
    assert tab.text("#notice") == "" or tab.evaluate("notice.hidden")


def test_a_page_that_loads_during_an_outage_recovers(tab):
    tab.call("Network.enable")
    tab.call("Network.setBlockedURLs", urls=["*/api/*"])
    tab.call("Page.reload")
    tab.shows("#notice", "out of reach")
    tab.call("Network.setBlockedURLs", urls=[])
    wait_until(lambda: tab.text("#title") and tab.evaluate("notice.hidden"), "the tavern")


def test_the_script_quotes_only_what_answers_the_question(tab):
    for text in ("My name is Eve", "My password is plum", "My sister is called Liv. Do you know her?"):
        say(tab, text, "")
        wait_until(lambda text=text: lines(tab)[-2:] == [text, "Tell me more, Eve."], "the reply")
        settle(tab)
    choose(tab, "Innkeeper", "#characters")
    wait_until(lambda: "plum" not in tab.text("#story") and lines(tab), "the new chat")
    say(tab, "What is my sister's name?", "I remember that you said: My sister is called Liv.")
    say(tab, "What is my horse called?", "You have not told me that, Eve.")


def test_the_script_follows_corrections_and_loose_questions(tab):
    def ask(text, reply):
        say(tab, text, "")
        wait_until(lambda: lines(tab)[-2:] == [text, reply], reply)
        settle(tab)

    liv, birch, rex, oslo = "My sister is called Liv.", "Actually, my horse is called Birch.", "My dog is Rex.", "I live in Oslo."
    for text in (liv, "My horse is called Ash.", birch, rex, oslo):
        ask(text, "Tell me more, Eve.")
    answers = {
        "Do you remember my sister's name?": liv,
        "What is my sister's name?": liv,
        "What is my horse called?": birch,
        "what is my dogs name?": rex,
        "Where do I live?": oslo,
    }
    for question, statement in answers.items():
        ask(question, f"I remember that you said: {statement}")
    choose(tab, "Innkeeper", "#characters")
    wait_until(lambda: "Oslo" not in tab.text("#story") and lines(tab), "the new chat")
    for question, statement in answers.items():
        ask(question, f"I remember that you said: {statement}")


def test_a_double_click_acts_once_and_search_knows_titles_and_characters(tab, url):
    show_panel(tab, "library")
    double_click(tab, "Minstrel", "#characters")
    tab.shows("#story", "three verses")
    say(tab, "Sing of the moor", "Tell me more, Eve.")
    press(tab, "Rename")
    tab.call("Input.insertText", text="Evening songs")
    tab.key("Enter")
    tab.shows("#title", "Evening songs")
    assert call(tab, url, "characters/minstrel").json()["chats"] == 1
    show_panel(tab, "library")
    for query, text in (("moor", "Sing of the moor"), ("minstrel", "Tell me more")):
        tab.evaluate(f"search.value = '{query}'; search.oninput()")
        tab.shows("#chats", "Evening songs", text)
    show_panel(tab, "tavern")
    double_click(tab, "Buy for 6")
    tab.shows("aside", "4 gold", "owned")
    assert tab.evaluate("notice.hidden")


def test_an_account_continues_in_other_tabs_and_on_another_device(tab, url):
    say(tab, "Remember the moor", "Tell me more, Eve.")
    address, code = tab.evaluate("location.href"), tab.evaluate("localStorage.token")
    show_panel(tab, "tavern")
    press(tab, "Use another device")
    assert tab.evaluate("document.querySelector('#own-code').value") == code
    assert tab.evaluate("(it => it.scrollWidth <= it.clientWidth && it.scrollHeight <= it.clientHeight)(document.activeElement)")
    with Browser() as phone:
        phone.open(address)
        phone.shows("body", "Your sign-in code")  # a hidden #door has that text too, before the script resets its fields
        phone.call("Runtime.evaluate", expression="window.second = open(location.href); 0", userGesture=True)
        wait_until(lambda: phone.evaluate("second.document.querySelector('#door')?.hidden === false"), "the second tab's door")
        phone.call("Page.bringToFront")
        for typed, outcome in (("user-0.wrong", "No account has this code"), (f" “{code}” ", "Remember the moor")):
            phone.evaluate(f"document.querySelector('#code').value = {json.dumps(typed)}")
            click(phone, "Sign in")
            phone.shows("body", outcome)
        wait_until(lambda: "Remember the moor" in phone.evaluate("second.document.body.textContent"), "the second tab to follow")
        assert phone.evaluate("localStorage.token") == code


def test_cards_are_imported_read_updated_and_removed(tab, url, tmp_path):
    def import_files(**files):
        for name, data in files.items():
            (tmp_path / name).write_bytes(data)
        chooser = tab.call("Runtime.evaluate", expression="document.querySelector('#card')")["result"]["objectId"]
        tab.call("DOM.setFileInputFiles", files=[str(tmp_path / name) for name in files], objectId=chooser)

    version_1 = json.dumps({"name": "Ada", "description": "A smith.", "first_mes": "Hm."}).encode()
    nicknamed = json.dumps({"spec": "chara_card_v3", "data": {"name": "Dorothea Vane", "nickname": "Dot"}}).encode()
    show_panel(tab, "library")
    cards = {"v1": version_1, "v2": png(chara=card(2, "Wren")), "v3": png(ccv3=nicknamed), "archive": charx(card(3, "Cy"))}
    import_files(broken=b"{", package=b'{"name": "left-pad"}', **cards)
    tab.shows("#notice", "broken: Expected a character card", "package: This JSON is no character card")
    assert "left-pad" not in tab.shows("#characters", "Ada", "Wren", "Dorothea Vane (Dot)", "Cy")

    choose(tab, "Wren", "#characters")
    tab.shows("#story", "Hail, Eve")
    import_files(newer=card(2, "Wren").replace(b"guides", b"misleads"))
    press(tab, "Update", "#question")
    wren = [one["id"] for one in call(tab, url, "characters").json()["characters"] if one["name"] == "Wren"]
    wait_until(lambda: "misleads" in call(tab, url, f"characters/{wren[0]}").text, "the update")
    choose(tab, "About Wren")
    tab.shows("#character", "Wren misleads Eve.")
    press(tab, "Remove", "#character")
    tab.shows("#question", "your 1 chat")
    press(tab, "Remove", "#question")
    tab.shows("#title", "Common room")
    wait_until(lambda: "Wren" not in call(tab, url, "account/export").text, "the character and its chat to go")


def focused(tab):
    return tab.evaluate("document.activeElement.id || document.activeElement.title")


def test_the_keyboard_keeps_its_place(tab):
    show_panel(tab, "library")
    assert focused(tab) == "library"
    press(tab, "Innkeeper", "#characters")
    tab.shows("#story", "1/2", "out of the rain")
    press(tab, "›")
    tab.shows("#story", "2/2")
    assert focused(tab) == "Previous version"
    press(tab, "Delete")
    wait_until(lambda: "out of the rain" in tab.text("#story") and "/" not in tab.text("#story"), "the other greeting alone")
    assert focused(tab) == "line"

    say(tab, "Any dragons?", "Lower your voice")
    press(tab, "Delete")
    press(tab, "Ask again")
    tab.shows("#story", "under the pass")
    assert focused(tab) == "line"
    press(tab, "Delete chat")
    press(tab, "Delete it")
    tab.shows("#title", "Common room")
    assert focused(tab) == "line"


def test_an_erasure_is_confirmed_although_a_second_tab_learns_of_it_first(tab):
    tab.call("Runtime.evaluate", expression="window.second = open(location.href); 0", userGesture=True)
    wait_until(lambda: tab.evaluate("second.document.querySelector('#players')?.textContent"), "the second tab")
    tab.call("Page.bringToFront")
    tab.evaluate("""{
        const real = fetch;
        const signedOut = new Promise((resolve) => addEventListener("storage", () => localStorage.token || resolve()));
        window.fetch = async (url, options) => {
            const response = await real(url, options);
            if (options.method === "DELETE") await signedOut.then(() => second.close());
            return response;
        };
    }""")
    show_panel(tab, "tavern")
    press(tab, "Erase")
    press(tab, "Erase", "#question")
    tab.shows("#notice", "Your account is erased.")
    assert tab.evaluate("localStorage.length") == 0
