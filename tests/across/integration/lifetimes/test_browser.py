"""Chromium's cached CORS preflight expires while a page writes."""

import pytest

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.process.browser import Browser
from tests.harness.process.short_timers import WRAPPER, expiries
from tests.harness.programs import require_program
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
PAGE = """<link rel="icon" href="data:,"><script>
    let writes = 0;
    async function write(url, token) {
        const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json" };
        return (await fetch(url, { method: "PUT", headers, body: JSON.stringify({ writes: ++writes }) })).status;
    }
</script>ready"""


def test_a_cached_preflight_expires(tmp_path):
    require_program("chromium")
    with Upstream(response(PAGE, headers=[("Content-Type", "text/html")])) as site:
        origin = f"http://{site.address}"
        config = {
            "api": {"listen": "127.0.0.1:0", "timeout": "60s"},
            "documents": {"data": str(tmp_path)},
            "rooms": {"browser": {"listen": "127.0.0.1:0", "secrets": ["s" * 32], "origins": [origin]}},
        }
        with AgentProcess(config, wrapper=WRAPPER) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as backend, Browser() as tab:
            token = backend.user_token("ann", collections={"notes": "write"})
            url = f"http://{agent.addresses['rooms'][0]}/v1/documents/notes/ann"
            tab.open(origin)
            tab.shows("body", "ready")

            def write_and_count_preflights():
                assert tab.evaluate(f"write({url!r}, {token!r})") == 200
                return expiries(agent, "preflight")

            wait_until(lambda: write_and_count_preflights() > 3, "repeated preflights", interval_s=0.2)
            writes = tab.evaluate("writes")
            assert writes > expiries(agent, "preflight"), "the browser has used its cache"
            assert backend.documents.document("notes", "ann").get().value == {"writes": writes}
            assert tab.problems == []
