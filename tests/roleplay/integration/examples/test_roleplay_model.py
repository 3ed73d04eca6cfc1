"""The role-play page with a real small model, behind the sidecar as the example's README sets it up."""

import pytest

from tests.harness.process.browser import Browser, chromium
from tests.harness.roleplay import click, enter, lines, single_tavern, type_line
from tests.harness.small_model import small_model
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600), pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")]
LAST = "#story article:last-child"


def ask_until(tab, question, word):
    """A model this small may ramble on, so the player stops it once it has said the word."""
    type_line(tab, question)
    tab.key("Enter")
    wait_until(lambda: question in lines(tab) and word in tab.text(f"{LAST}.persona .bubble"), f"{word} in the reply", bound_s=180)
    tab.evaluate("document.querySelector('#stop:not([hidden])')?.click()")
    tab.shows(LAST, "Regenerate")


def test_a_real_model_answers_and_recalls_another_chat(tmp_path):
    with small_model() as address:
        services = {"llm": {"hosts": ["llm.test"], "endpoints": [address], "model_api": {}}}
        with single_tavern(tmp_path, services, ROLEPLAY_MODEL="smollm2") as url, Browser() as tab:
            enter(tab, url, "Eve")
            tab.shows("#model", "smollm2")
            click(tab, "A private word")
            ask_until(tab, "My sister is called Liv. What is the capital of France?", "Paris")
            answered = lines(tab)
            tab.call("Page.reload")
            wait_until(lambda: lines(tab) == answered, "the stored reply")

            click(tab, "Innkeeper", "#characters")
            tab.shows("#story", "out of the rain")
            ask_until(tab, "What is my sister called?", "Liv")
            assert tab.problems == []
