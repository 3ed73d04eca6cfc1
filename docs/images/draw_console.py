"""Draws `docs/images/console.png`: the console of a real coordinator over agents on this machine, with traffic, shards and a rollout.

    python docs/images/draw_console.py docs/images/console.png

Needs Chromium.
"""

import sys
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from tests.harness.agent import AgentProcess
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.process.browser import Browser
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

PLACES = [("eu-1", "a"), ("eu-1", "a"), ("eu-1", "b"), ("us-2", "a"), ("us-2", "b")]
STEPS = {"window": "1s", "step_for": "20s", "requests_min": 20, "steps": ["5%", "25%", "50%", "100%"]}


def configuration(number: int, head: AgentProcess, old: Upstream, new: Upstream) -> dict[str, Any]:
    """Two services, one of which has shards."""
    region, zone = PLACES[number]
    kept = {"enabled": True}
    places = [head.addresses["agents"][0]]
    return {
        "agent": {"id": f"web-{number + 1}", "region": region, "zone": zone},
        "control": {
            "coordinators": places,
            "interval": "1s",
            "service": "personas",
            "security": {"plaintext": True},
        },
        "listen": {"ingress": "127.0.0.1:0"},
        "application": {"endpoints": [old.address], "shards": {"set": "sessions", "key": ["path:/sessions/{key}"]}},
        "services": {
            "personas": {"hosts": ["personas"], "endpoints": [old.address], "cache": kept},
            "personas-2": {"endpoints": [new.address], "cache": kept},
            "sessions": {"hosts": ["sessions"], "shards": {"set": "sessions", "key": ["path:/sessions/{key}"]}},
        },
    }


def traffic(agent: AgentProcess, number: int, ended: threading.Event) -> None:
    """A working set that grows with the agent's number."""
    with RawClient(agent.egress) as client:
        sent = 0
        while not ended.wait(0.05):
            sent += 1
            client.get(f"/personas/{sent * 7 % (40 + 30 * number)}", "personas")
            if sent % 3 == 0:
                client.get(f"/sessions/{sent}", "sessions")


def main(target: str) -> int:
    answer = response("hello" * 100, headers=[("Cache-Control", "max-age=3")])
    ended = threading.Event()
    with ExitStack() as stack:
        old, new = stack.enter_context(Upstream(answer)), stack.enter_context(Upstream(answer))
        browser = stack.enter_context(Browser())
        head = stack.enter_context(CoordinatorProcess({}, agent={"id": "coordinator-1"}))
        agents = [stack.enter_context(AgentProcess(configuration(number, head, old, new))) for number in range(len(PLACES))]
        stack.callback(ended.set)
        for number, agent in enumerate(agents):
            threading.Thread(target=traffic, args=(agent, number, ended), daemon=True).start()
        wait_until(lambda: ask(head, "PUT", "/v1/shards/sessions/policy", {"mode": "slices"})[0] == 200, "the policy of the shards")
        wait_until(lambda: ask(head, "PUT", "/v1/rollouts/personas", {"to": "personas-2", **STEPS})[0] == 200, "the rollout to begin")
        scaled = {"metrics": [{"metric": "requests", "value": 5}], "min_replicas": 2, "max_replicas": 20}
        assert ask(head, "PUT", "/v1/scaling/personas", scaled)[0] == 200
        browser.call("Emulation.setDeviceMetricsOverride", width=1360, height=900, deviceScaleFactor=1, mobile=False)
        browser.open(f"http://{head.addresses['coordinator'][0]}/")
        browser.shows("#agents", "web-1", "web-5")
        drawn = "document.querySelector('.spark polyline')?.getAttribute('points').split(' ').length ?? 0"
        wait_until(
            lambda: browser.evaluate(drawn) >= 8 and browser.evaluate("!!document.querySelector('.steps .past')"), "some steps", 90.0
        )
        Path(target).write_bytes(browser.screenshot(dark="dark" in target))
        assert browser.problems == []
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
