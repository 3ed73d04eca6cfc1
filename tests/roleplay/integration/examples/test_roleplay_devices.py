"""The game across reloads, devices and regions. In a real browser, at a phone's width and a laptop's."""

import base64
import json
from contextlib import ExitStack

import pytest

from tests.harness.documents.regions import DocumentRegions
from tests.harness.process.browser import Browser, chromium
from tests.harness.roleplay import click, lines, running_app, say, settle, type_line
from tests.harness.wait import wait_until
from tests.roleplay.integration.examples.test_roleplay_api import card
from tests.roleplay.integration.examples.test_roleplay_browser import with_card
from tests.roleplay.integration.examples.test_roleplay_mistakes import browser, call, choose, press, show_panel, tab, url

__all__ = ["browser", "tab", "url"]
pytestmark = [pytest.mark.slow, pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")]


@pytest.fixture(scope="module")
def other():
    with Browser() as opened:
        yield opened


def reload(tab):
    tab.evaluate("window.isOld = true")
    tab.call("Page.reload")
    wait_until(lambda: tab.evaluate("!window.isOld") and tab.text("#title"), "the new page")


def start_afresh(tab, url, width, address="/?player=Eve"):
    tab.open("about:blank")
    tab.call("Storage.clearDataForOrigin", origin=url, storageTypes="all")
    tab.resize(width, 800)
    tab.open(url + address)
    wait_until(lambda: tab.evaluate("document.querySelector('#door')?.hidden === false"), "the door")


def continue_on(device, tab, url):
    """Open the tab's chat on another device."""
    start_afresh(device, url, tab.evaluate("innerWidth"), "/" + tab.evaluate("location.hash"))
    device.evaluate(f"document.querySelector('#code').value = {tab.evaluate('localStorage.token')!r}")
    click(device, "Sign in")
    wait_until(lambda: lines(device) == lines(tab) and device.text("#title"), "the chat")


def import_card(tab, path, data):
    path.write_bytes(data)
    chooser = tab.call("Runtime.evaluate", expression="document.querySelector('#card')")["result"]["objectId"]
    tab.call("DOM.setFileInputFiles", files=[str(path)], objectId=chooser)


def test_a_draft_outlasts_an_edit_and_a_reload(tab):
    say(tab, "Good evening", "Tell me more")
    type_line(tab, "Half a thought")
    click(tab, "Edit")
    type_line(tab, "Good night")
    reload(tab)
    assert tab.evaluate("[line.value, say.textContent]") == ["Good night", "Save"]
    click(tab, "Cancel")
    assert tab.evaluate("line.value") == "Half a thought"
    click(tab, "Edit")
    type_line(tab, "Any dragons?")
    click(tab, "Save")
    tab.shows("#story", "Lower your voice")
    reload(tab)
    assert tab.evaluate("line.value") == "Half a thought"


@pytest.mark.parametrize("stalled", ["/messages", "/api/replies"])
def test_a_reload_finishes_the_send_that_it_interrupts(tab, stalled):
    tab.evaluate(f"""(real => window.fetch = (url, options) => {{
        if (!url.includes({stalled!r}) || options.method !== "POST") return real(url, options);
        window.isStalled = true;
        return new Promise(() => {{}});
    }})(fetch)""")
    type_line(tab, "Good evening")
    tab.key("Enter")
    wait_until(lambda: tab.evaluate("window.isStalled"), "the request")
    reload(tab)
    wait_until(lambda: lines(tab) == ["Good evening", "Tell me more, Eve."], "one message and its reply")
    assert tab.evaluate("line.value") == ""


def test_another_device_follows_a_cards_new_name_and_removal(tab, other, url, tmp_path):
    import_card(tab, tmp_path / "wren.json", card(2, "Wren"))
    choose(tab, "Wren", "#characters")
    tab.shows("#story", "Hail, Eve")
    address = tab.evaluate("location.hash")
    continue_on(other, tab, url)

    choose(tab, "About Wren")
    press(tab, "Update from a file")
    import_card(tab, tmp_path / "robin.json", card(2, "Robin"))
    other.shows("#title", "Robin")
    choose(tab, "About Robin")
    press(tab, "Remove", "#character")
    press(tab, "Remove", "#question")
    other.shows("#title", "Common room")
    assert "Robin" not in other.evaluate("document.querySelector('#characters').textContent")

    other.evaluate(f"location.hash = {address!r}")
    other.shows("#title", "card-")
    type_line(other, "Still there?")
    other.key("Enter")
    other.shows("#notice", "no such character")
    assert other.evaluate("line.value") == "Still there?" and "Still there?" not in call(tab, url, "account/export").text


def test_a_card_has_its_macros_and_transparency_and_can_be_cancelled(tab, url, tmp_path):
    def wren(greeting):
        return json.dumps({"spec": "chara_card_v3", "data": {"name": "Wren", "first_mes": greeting}})

    empty_picture = base64.b64decode(tab.evaluate("document.createElement('canvas').toDataURL()").partition(",")[2])
    import_card(tab, tmp_path / "wren.png", with_card(empty_picture, wren("{{// a note}}{{random:Hail {{user}},Hello {{user}}}}!")))
    choose(tab, "Wren", "#characters")
    wait_until(lambda: lines(tab) in (["Hail Eve!"], ["Hello Eve!"]), "the greeting")
    wait_until(lambda: tab.evaluate("document.querySelector('#title img')?.naturalWidth"), "the portrait")
    alpha = """(context => (context.drawImage(document.querySelector('#title img'), 0, 0), context.getImageData(9, 9, 1, 1).data[3]))
        (document.createElement('canvas').getContext('2d'))"""
    assert tab.evaluate(alpha) == 0

    for number, cancel in enumerate((lambda: tab.key("Escape"), lambda: press(tab, "Cancel", "#question"))):
        import_card(tab, tmp_path / f"{number}.json", wren(f"Version {number}").encode())
        wait_until(lambda: tab.evaluate("question.open"), "the question")
        tab.shows("#question", "You already have Wren", f"{number}.json")
        cancel()
        wait_until(lambda: not tab.evaluate("question.open"), "the dialog to close")
    import_card(tab, tmp_path / "second.json", wren("Another").encode())
    press(tab, "Keep both", "#question")
    wait_until(lambda: tab.evaluate("document.querySelector('#characters').textContent.split('About Wren').length") > 2, "the second card")
    assert [one["name"] for one in call(tab, url, "characters").json()["characters"]].count("Wren") == 2


def test_a_player_signs_out_and_a_namesake_is_told_apart(tab, url):
    choose(tab, "Common room")
    say(tab, "I was here first", "Eve")
    type_line(tab, "A private thought")
    code = tab.evaluate("localStorage.token")
    show_panel(tab, "tavern")
    press(tab, "Sign out", "aside")
    tab.shows("#code-dialog", "you cannot return without it")
    assert tab.evaluate("document.querySelector('#own-code').value") == code
    press(tab, "Sign out", "#code-dialog")
    tab.shows("body", "You are signed out", "What is your name")
    assert tab.evaluate("localStorage.length") == 0

    tab.evaluate("document.querySelector('#name').value = 'Eve'")
    press(tab, "Enter")
    tab.shows("#title", "Common room")
    assert tab.evaluate("line.value") == ""
    say(tab, "No, I was", "Eve")
    tab.shows("#story", *(f"Eve #{one.partition('.')[0][-4:]}" for one in (code, tab.evaluate("localStorage.token"))))


@pytest.fixture(scope="module")
def taverns(tmp_path_factory):
    """Two regions, and their apps' URLs."""
    listener = {"browser": {"listen": "127.0.0.1:0", "secrets": ["s" * 32]}}
    with DocumentRegions(tmp_path_factory.mktemp("regions"), "eu", "us", rooms=listener) as regions, ExitStack() as stack:
        urls = []
        for name, agent in regions.agents.items():
            app = running_app(regions.api(name), ROLEPLAY_BROWSER_LISTENER=agent.addresses["rooms"][0])
            urls.append(f"http://{stack.enter_context(app)}")
        yield regions, urls


@pytest.fixture(params=[390, 1280])
def divided(taverns, browser, other, request):
    """One player's private chat in both regions, whose link has just been cut."""
    regions, (eu_url, us_url) = taverns
    start_afresh(browser, eu_url, request.param)
    press(browser, "Enter")
    choose(browser, "A private word")
    say(browser, "A secret", "Tell me more, Eve.")
    wait_until(lambda: "Tell me more, Eve." in call(browser, us_url, "account/export").text, "the chat to reach the other region")
    continue_on(other, browser, us_url)
    settle(other)
    regions.cut()
    for page in (browser, other):
        page.shows("#status", "cut off")
    yield regions, browser, other
    regions.heal()
    regions.wait_connected()


def test_messages_stay_with_the_reply_that_their_writer_saw(divided):
    regions, eu, us = divided
    click(eu, "Regenerate")
    eu.shows("#story", "2/2", "by the fire.")
    say(us, "Any dragons?", "under the pass.")
    written = lines(us)
    regions.heal()
    us.shows("#story", "2/2")
    wait_until(lambda: "dragons" in str(regions.client("eu").documents.export(user_of(eu))), "the merge")
    assert lines(us) == lines(eu) == ["A secret", "Is that so, Eve? Sit down by the fire."]
    click(us, "‹")
    wait_until(lambda: lines(us) == lines(eu) == written, "the first version with its messages")


def user_of(tab):
    return tab.evaluate("localStorage.token").partition(".")[0]


def test_an_erasure_during_a_link_cut_says_so_and_follows_later(divided):
    regions, eu, us = divided
    user = user_of(eu)
    show_panel(eu, "tavern")
    press(eu, "Erase")
    press(eu, "Erase", "#question")
    eu.shows("#notice", "erased here. Other regions follow")
    assert "A secret" in us.text("#story")
    regions.heal()
    us.shows("body", "It may have been erased", "What is your name")
    for name in regions.agents:
        wait_until(lambda name=name: "A secret" not in str(regions.client(name).documents.export(user)), f"the erasure in {name}")


def test_a_page_whose_user_token_has_expired_gets_another(taverns, browser):
    regions, (eu_url, _) = taverns
    start_afresh(browser, eu_url, 390)
    press(browser, "Enter")
    choose(browser, "A private word")
    short_lived = regions.client("eu").user_token(user_of(browser), conversations={"innkeeper": "write"}, ttl_s=1)
    probe = f"fetch('/v1/users/{user_of(browser)}/conversations', {{ headers: {{ Authorization: 'Bearer {short_lived}' }} }})"
    wait_until(lambda: browser.evaluate(f"{probe}.then(response => response.status)") == 401, "the token to expire", interval_s=0.3)
    source = f"""(real => {{
        let left = 2;
        const expired = () => Response.json({{ token: {short_lived!r}, url: "" }});
        window.fetch = async (url, options) => url === "/api/token" && left-- > 0 ? expired() : real(url, options);
    }})(fetch)"""
    script = browser.call("Page.addScriptToEvaluateOnNewDocument", source=source)
    reload(browser)
    browser.call("Page.removeScriptToEvaluateOnNewDocument", **script)
    say(browser, "Good evening", "Tell me more, Eve.")
    assert browser.evaluate("notice.hidden")
