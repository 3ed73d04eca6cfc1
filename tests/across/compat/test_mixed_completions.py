"""The completions endpoint works while the chats' owner runs another version. Run by `make compat`."""

import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.across.compat.stored.test_completions import GREETING, TEXTS, closed
from tests.harness.chat_clients.client import Client
from tests.harness.chat_clients.endpoint import Endpoint
from tests.harness.completions import ScriptedModel
from tests.harness.documents.regions import DocumentRegions

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("released", ["eu", "eu-client"])
def test_a_chat_goes_through_both_versions(release, released, tmp_path):
    class Mixed(DocumentRegions):
        def start(self, name):
            self.agents[name] = self.enter_context(Agent(release if name == released else CURRENT, self.config(name)))
            return self.agents[name]

    with (
        ScriptedModel() as model,
        Mixed(tmp_path, "eu", "eu-client", relayed=False, **model.sections() | {"api": {"timeout": "60s"}}) as region,
        Endpoint(region.agents["eu-client"].addresses["api"][0], model, "ann") as endpoint,
    ):
        ann = Client(endpoint)
        transcript = ann.say([GREETING], *TEXTS, shape=closed)
        ann.say(transcript[:3] + transcript[5:], "Good night.", shape=closed)
        assert ann.questions() == [[TEXTS[0], TEXTS[2], "Good night."]]
        assert "Liv" in ann.recalled() and "bees" not in ann.recalled()
