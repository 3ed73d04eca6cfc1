"""The JavaScript examples of the rooms guide, run by Node.js against an agent."""

import json
import re
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.documents.regions import DocumentRegions
from tests.harness.programs import NODE_MODULES, require_program
from tests.harness.wait import wait_until

GUIDE = Path(__file__).resolve().parents[4] / "docs/guides/rooms.md"
NODE_EXAMPLE, BROWSER_EXAMPLE, RECONNECT_EXAMPLE = re.findall(r"```js\n(.*?)```", GUIDE.read_text(), re.DOTALL)
ORIGIN = "https://app.example.com"


@pytest.fixture(scope="module")
def agent(tmp_path_factory):
    require_program("y-websocket")
    listener = {"listen": "127.0.0.1:0", "secrets": ["s" * 32], "origins": [ORIGIN]}
    documents = {"data": str(tmp_path_factory.mktemp("documents"))}
    with AgentProcess({"api": {"listen": "127.0.0.1:0"}, "documents": documents, "rooms": {"browser": listener}}) as process:
        yield process


@contextmanager
def running(script, folder):
    (folder / "node_modules").symlink_to(NODE_MODULES)
    (folder / "join.mjs").write_text(script)
    with subprocess.Popen([require_program("node"), "join.mjs"], cwd=folder) as process:
        try:
            yield process
        finally:
            process.kill()


def test_node_example_edits_the_room_and_is_present(agent, tmp_path):
    api = agent.addresses["api"][0]
    script = NODE_EXAMPLE.replace("127.0.0.1:15030", api)
    with Sidecar(api, timeout_s=60) as sidecar, sidecar.rooms.join("tavern") as room, running(script, tmp_path) as node:
        wait_until(lambda: node.poll() is not None or ("The door opens. " in room.text("story") and room.presence()), "the edit")
        assert node.poll() is None
        wait_until(lambda: {"name": "Ranger"} in room.presence().values(), "the presence")


@pytest.mark.slow
def test_browser_example_replaces_a_refused_token(agent, tmp_path):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar, sidecar.rooms.join("tavern") as room:
        page = f"""
            import Socket from "ws";
            import * as Y from "yjs";
            import {{ WebsocketProvider }} from "y-websocket";
            globalThis.WebSocket = class extends Socket {{ constructor(url) {{ super(url, {{ origin: "{ORIGIN}" }}); }} }};
            const doc = new Y.Doc(), token = "expired", fetchToken = async () => {json.dumps(sidecar.rooms.token("tavern", "write"))};
            doc.getText("note").insert(0, "signed in again");
        """
        with running(page + BROWSER_EXAMPLE.replace("wss://rooms.example.com", f"ws://{agent.addresses['rooms'][0]}"), tmp_path):
            wait_until(lambda: room.text("note") == "signed in again", "the edit")


@pytest.mark.slow
def test_browser_example_loses_no_edit_when_tokens_expire(agent, tmp_path):
    api = agent.addresses["api"][0]
    with Sidecar(api, timeout_s=60) as sidecar, sidecar.rooms.join("tavern") as room:
        tokens = [sidecar.rooms.token("tavern", "write", ttl_s=ttl_s) for ttl_s in (4, 8, 600)]
        page = f"""
            import Socket from "ws";
            import * as Y from "yjs";
            import {{ WebsocketProvider }} from "y-websocket";
            globalThis.WebSocket = class extends Socket {{ constructor(url) {{ super(url, {{ origin: "{ORIGIN}" }}); }} }};
            const tokens = {json.dumps(tokens)};
            const doc = new Y.Doc(), token = tokens.shift(), fetchToken = async () => tokens.shift();
            const edits = doc.getArray("edits");
            setInterval(() => edits.push([tokens.length ? edits.length : "renewed"]), 30);
        """
        with running(page + BROWSER_EXAMPLE.replace("wss://rooms.example.com", f"ws://{agent.addresses['rooms'][0]}"), tmp_path):
            wait_until(lambda: "renewed" in room.array("edits"), "an edit with the last token")
        edits = room.array("edits")
        count = edits.index("renewed")
        assert edits[:count] == list(range(count))


def check_presence_after_a_reconnect(yjs, name, first_api, second_api):
    yjs.join(first_api, name, "a", "b")
    yjs.run("for (const client of [a, b]) clearInterval(client.awareness._checkInterval)")  # a renewal would hide a lost state
    yjs.run(f"{{ const {{ provider }} = a; {RECONNECT_EXAMPLE} }}")
    yjs.run("a.awareness.setLocalState({name: 'Ranger'}); b.awareness.setLocalState({name: 'Bard'})")
    yjs.expect("[a.names(), b.names()]", [["Bard", "Ranger"]] * 2)

    yjs.run("a.provider.shouldConnect = false; a.provider.ws.terminate()")
    yjs.expect("[a.names(), b.names()]", [["Ranger"], ["Bard"]])
    yjs.run(f"a.provider.serverUrl = 'ws://{second_api}/v1/rooms'; a.provider.connect()")
    yjs.expect("[a.names(), b.names()]", [["Bard", "Ranger"]] * 2)

    yjs.run("b.awareness.setLocalState({name: 'Minstrel'})")
    yjs.expect("a.names()", ["Minstrel", "Ranger"])
    yjs.run("b.provider.destroy()")
    yjs.expect("a.names()", ["Ranger"])


def test_reconnect_example_restores_presence(yjs, agent, name):
    api = agent.addresses["api"][0]
    check_presence_after_a_reconnect(yjs, name, api, api)


@pytest.mark.slow
def test_reconnect_example_restores_presence_through_another_agent(yjs, name, tmp_path):
    with DocumentRegions(tmp_path, "eu", "eu-client", relayed=False) as region:
        check_presence_after_a_reconnect(yjs, name, region.api("eu"), region.api("eu-client"))
