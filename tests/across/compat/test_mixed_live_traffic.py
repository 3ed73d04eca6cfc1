"""Messages, tokens and room edits flow between agents of the last release and of the working tree."""

import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
OWNER = "eu"
CLIENTS = ("eu-a-client", "eu-b-client")


@pytest.mark.parametrize("released", [OWNER, CLIENTS[0]])
def test_live_traffic_crosses_a_released_agent(release, released, tmp_path):
    class Mixed(DocumentRegions):
        def start(self, name):
            self.agents[name] = self.enter_context(Agent(release if name == released else CURRENT, self.config(name)))
            return self.agents[name]

    with Mixed(tmp_path, OWNER, *CLIENTS, relayed=False) as region:
        first, second = map(region.client, CLIENTS)
        exchange(first, second, "ann/chat")
        exchange(second, first, "bob/chat")


def exchange(writer, reader, name):
    with writer.persona("mira").stream_message(name, "mira") as reply:
        pieces = filter(None, reader.persona("mira").follow_message(name, reply.id))
        for letter in "abcdef":
            reply.write(letter)
            assert next(pieces) == letter
    assert list(pieces) == []
    with writer.rooms.join(name) as source, reader.rooms.join(name) as copy:
        for letter in "abc":
            source.append_text("text", letter)
            wait_until(lambda: copy.text("text") == source.text("text"), "the edit")
