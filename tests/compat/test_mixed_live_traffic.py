"""Messages, tokens and room edits flow between agents that push and relay them, and released ones that do not."""

import os
import subprocess

import pytest

from pilotfish import Sidecar
from tests.compat.builds import CURRENT, Agent, each_release
from tests.harness.documents.regions import DocumentRegions
from tests.harness.programs import require_program
from tests.harness.wait import wait_until
from tests.integration.typescript.conftest import application as application

pytestmark = pytest.mark.slow
OWNER = "eu"
CLIENTS = ("eu-a-client", "eu-b-client")
WATCH_TOKENS = """
    import { Sidecar } from "pilotfish-sdk";
    const mira = new Sidecar({ timeout_s: 60 }).persona("mira");
    const reply = await mira.streamMessage("bob/chat", "mira");
    let previous;
    for await (const { cursor } of mira.watch("bob/chat", { tokens: true })) {
      if (cursor === previous) process.exit(0);
      if (reply.text.length === 10) process.exit(1);
      previous = cursor;
      reply.write("a");
    }
"""


@pytest.mark.parametrize("released", [OWNER, CLIENTS[0]])
@each_release("0.4.0")
def test_live_traffic_crosses_a_released_agent(release, released, tmp_path):
    class Mixed(DocumentRegions):
        def start(self, name):
            self.agents[name] = self.enter_context(Agent(release if name == released else CURRENT, self.config(name)))
            return self.agents[name]

    with Mixed(tmp_path, OWNER, *CLIENTS, relayed=False) as region:
        first, second = map(region.client, CLIENTS)
        exchange(first, second, "ann/chat")
        exchange(second, first, "bob/chat")


@pytest.fixture
def released_owner(release, tmp_path):
    with Agent(release, {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path)}}) as owner:
        yield owner.addresses["api"][0]


@each_release("0.4.0", before="0.5.0")
def test_a_python_watch_gets_tokens_from_a_released_owner(released_owner):
    """A change that brings tokens keeps the cursor, and a checkpoint moves it."""
    with Sidecar(released_owner, timeout_s=60) as sidecar, sidecar.persona("mira").stream_message("ann/chat", "mira") as reply:
        previous = None
        for change in sidecar.persona("mira").watch("ann/chat", tokens=True):
            if change.cursor == previous:
                break
            assert len(reply.text) < 10, "only checkpoints have arrived"
            previous = change.cursor
            reply.write("a")


@each_release("0.4.0", before="0.5.0")
def test_a_typescript_watch_gets_tokens_from_a_released_owner(released_owner, application):
    node = [require_program("node"), "--input-type=module", "--eval", WATCH_TOKENS]
    subprocess.run(node, cwd=application, env=os.environ | {"PILOTFISH_API": released_owner}, check=True, timeout=120)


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
