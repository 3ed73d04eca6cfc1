"""The stock y-websocket client in Chromium, against the browser listener."""

import json
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.process.browser import Browser, chromium
from tests.harness.programs import NODE_MODULES, require_program
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(chromium() is None, reason="Chromium is not installed")]
SCRIPT = """
import * as Y from "yjs";
import { WebsocketProvider } from "y-websocket";
const query = new URLSearchParams(location.search), doc = new Y.Doc(), text = doc.getText("text");
const provider = new WebsocketProvider(query.get("url"), "tavern", doc, { params: { token: query.get("token") } });
provider.on("closed", ({ code }) => { document.body.textContent = `closed ${code}`; });
text.observe(() => { document.body.textContent = text.toString(); });
text.insert(0, location.hostname);
"""


@pytest.fixture
def site(tmp_path):
    """The port of a static site that loads the npm packages through an import map."""
    require_program("y-websocket")
    imports = {"yjs": "/npm/yjs/dist/yjs.mjs", "y-websocket": "/npm/y-websocket/src/y-websocket.js"}
    for package in ("lib0", "y-protocols"):
        imports |= {f"{package}/{file.stem}": f"/npm/{package}/{file.name}" for file in (NODE_MODULES / package).glob("*.js")}
    (tmp_path / "npm").symlink_to(NODE_MODULES)
    page = f"<script type=importmap>{json.dumps({'imports': imports})}</script><script type=module>{SCRIPT}</script>"
    (tmp_path / "index.html").write_text(page)
    with ThreadingHTTPServer(("127.0.0.1", 0), lambda *request: SimpleHTTPRequestHandler(*request, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


def test_only_an_allowed_page_can_edit(site, tmp_path):
    listener = {"listen": "127.0.0.1:0", "secrets": ["s" * 32], "origins": [f"http://127.0.0.1:{site}"]}
    config = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(tmp_path / "data")}, "rooms": {"browser": listener}}
    with AgentProcess(config) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar, Browser() as tab:
        query = f"url=ws://{agent.addresses['rooms'][0]}/v1/rooms&token={sidecar.rooms.token('tavern', 'write')}"
        tab.open(f"http://localhost:{site}/?{query}")
        tab.shows("body", "closed 4403")
        tab.open(f"http://127.0.0.1:{site}/?{query}")
        with sidecar.rooms.join("tavern") as room:
            assert wait_until(lambda: room.text("text"), "the page's edit") == "127.0.0.1"
            room.append_text("text", " meets a 🐉")
        tab.shows("body", "127.0.0.1 meets a 🐉")
