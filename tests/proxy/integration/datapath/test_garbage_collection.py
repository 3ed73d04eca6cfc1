"""The garbage collector does not scan startup objects while requests wait."""

from typing import Any

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Received, Upstream, response


def collector(agent: AgentProcess) -> dict[str, Any]:
    found: dict[str, Any] = agent.get("/debug/loop")["gc"]
    return found


def test_startup_objects_are_frozen() -> None:
    with Upstream(response("hello", headers=[("Cache-Control", "no-store")])) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}}}
        with AgentProcess({"services": services}) as agent, RawClient(agent.egress) as client:
            before = collector(agent)
            assert before["frozen"] > 20_000
            assert before["enabled"]
            assert len(before["collections"]) == len(before["collected"]) == 3
            for _ in range(50):
                client.send(b"GET / HTTP/1.1\r\nHost: web.test\r\n\r\n")
                assert client.reply().status == 200
            # Only startup objects are frozen, not those of requests.
            assert collector(agent)["frozen"] <= before["frozen"]


@pytest.mark.slow
def test_only_a_reload_that_grows_the_heap_scans_it_and_frees_old_objects() -> None:
    with AgentProcess({"services": {"web": {"hosts": ["*"], "endpoints": ["127.0.0.1:9"]}}}) as agent:

        def frozen_after_reload(prefix: str, count: int) -> int:
            services = {f"{prefix}{n}": {"hosts": [f"s{n}.test"], "endpoints": ["127.0.0.1:9"]} for n in range(count)}
            agent.write({**agent.config, "services": services})
            assert agent.post("/reload")["result"] in ("ok", "unchanged")  # the watcher may have been first
            return collector(agent)["frozen"]

        before = frozen_after_reload("small", 1)
        once = frozen_after_reload("large", 6000) - before
        assert once > 100_000
        assert max(frozen_after_reload(prefix, 6000) for prefix in "abc") - before < 3 * once


def test_requests_create_no_cyclic_garbage() -> None:
    def answer(request: Received) -> bytes:
        control = "no-store" if "pass" in request.target else "max-age=60"
        return response("hello", headers=[("Cache-Control", control)])

    with Upstream(answer) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}}}
        with AgentProcess({"services": services, "why": {"recent": 8}}) as agent, RawClient(agent.egress) as client:

            def rounds(number: int) -> None:
                for turn in range(number):
                    assert client.get("/pass").status == 200
                    assert client.get(f"/fill/{number}/{turn}").status == 200
                    client.send(b"POST /pass HTTP/1.1\r\nHost: web.test\r\nContent-Length: 2\r\n\r\nhi")
                    assert client.reply("POST").status == 200

            rounds(50)
            before = collector(agent)["collected"]
            rounds(400)
            # Were each of these 1,200 exchanges a cycle, some ten objects of each would have been collected.
            assert sum(collector(agent)["collected"]) - sum(before) < 1200
