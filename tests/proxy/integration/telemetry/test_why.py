"""Request explanations: by header in place of the response, and by id afterwards."""

import json
from typing import Any

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.net.addresses import closed_address
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Close, Received, Upstream, response

WHY = "X-Pilotfish-Why: 1"


def steps(record: dict[str, Any], name: str) -> list[dict[str, Any]]:
    return [step for step in record["steps"] if step["step"] == name]


def test_a_miss_and_then_a_hit_are_explained_in_place_of_the_response() -> None:
    with Upstream(response("hello", headers=[("Cache-Control", "max-age=60")])) as upstream:
        routes = [{"name": "never", "match": {"prefix": "/never"}}, {"name": "api", "match": {"prefix": "/a"}}]
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "routes": routes, "cache": {"enabled": True}}}
        with AgentProcess({"services": services, "why": {"header": True}}) as agent, RawClient(agent.egress) as client:
            reply = client.get("/a", "shop.local", WHY)
            assert (reply.status, reply.header("content-type"), reply.header("cache-control")) == (200, "application/json", "no-store")
            record = json.loads(reply.body)
            assert (record["agent"], record["service"], record["status"], record["outcome"]) == ("test-1", "web", 200, "miss")
            assert [(step["route"], step["matched"]) for step in steps(record, "route")] == [("never", False), ("api", True)]
            assert "does not begin with /never" in steps(record, "route")[0]["why_not"]
            assert steps(record, "lookup") == [{**steps(record, "lookup")[0], "verdict": "nothing stored", "section": "RFC 9111 4"}]
            admission = steps(record, "admission")[0]
            assert admission["retries_in_flight"] == 0
            assert (admission["breaker"], admission["in_flight"], admission["requests_max"]) == ("closed", 1, 1_048_576)
            tried = steps(record, "try")[0]
            assert tried["endpoint"] == upstream.address
            assert tried["compared"][0]["address"] == upstream.address
            storage = steps(record, "storage")[0]
            assert storage["store"] is True
            assert storage["lifetime"] == {"seconds": 60.0, "rule": "max-age", "section": "RFC 9111 5.2.2.1"}
            assert record["endpoint"] == upstream.address
            times = [step["at_ms"] for step in record["steps"] if "at_ms" in step]
            assert times == sorted(times)
            assert record["ms"] >= times[-1] > 0

            record = json.loads(client.get("/a", "shop.local", WHY).body)
            assert record["outcome"] == "hit"
            found = steps(record, "lookup")[0]
            assert (found["verdict"], found["section"]) == ("fresh", "RFC 9111 4.2")
            assert 0 < found["fresh_for_s"] <= 60
            assert not steps(record, "try")
            assert len(upstream.requests) == 1, "the first request was stored although its response was dropped"
            assert upstream.requests[0].header("x-pilotfish-why") is None, "the question is for this agent alone"
            assert client.get("/a", "shop.local").body == b"hello", "the connection goes on"


def test_header_is_ignored_unless_enabled() -> None:
    with Upstream(response("hello")) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}
        with AgentProcess({"services": services}) as agent, RawClient(agent.egress) as client:
            assert client.get("/", "x", WHY).body == b"hello"


def test_every_response_kind_is_explained() -> None:
    services = {
        "web": {
            "hosts": ["web"],
            "endpoints": [closed_address()],
            "rate_limits": [{"requests": 3, "per": "1h"}],  # one of them goes to /fault: the routes share the bucket
            "retries": {"backoff_base": "1ms"},
            "routes": [
                {"name": "direct", "match": {"path": "/direct"}, "respond": {"body": "x"}},
                {"name": "fault", "match": {"path": "/fault"}, "fault": {"abort_status": 418, "abort_share": 1}},
            ],
        }
    }
    with AgentProcess({"services": services, "why": {"header": True}}) as agent, RawClient(agent.egress) as client:
        record = json.loads(client.get("/", "nobody", WHY).body)
        assert (record["status"], record["flag"]) == (404, "NR")
        assert record["steps"][0] == {"step": "host", "host": "nobody", "matched": False, "claims": ["web"]}

        record = json.loads(client.get("/direct", "web", WHY).body)
        assert (record["status"], record["outcome"]) == (200, "local")

        record = json.loads(client.get("/fault", "web", WHY).body)
        assert (record["status"], record["flag"]) == (418, "FI")
        assert steps(record, "fault")[0]["abort_status"] == 418

        record = json.loads(client.get("/", "web", WHY).body)
        assert (record["status"], record["flag"]) == (503, "UF")
        assert [step["outcome"] for step in steps(record, "try failed")] == ["connect-failure"] * 3
        assert len(steps(record, "retry")) == 2
        assert steps(record, "rate limit")[0] == {**steps(record, "rate limit")[0], "allowed": True, "tokens_left": 1.0}

        json.loads(client.get("/", "web", WHY).body)
        record = json.loads(client.get("/", "web", WHY).body)
        assert (record["status"], record["flag"]) == (429, "RL")
        assert steps(record, "rate limit")[0]["allowed"] is False


def test_a_body_that_breaks_off_and_a_post_are_explained() -> None:
    def handler(request: Received) -> Any:
        if request.method == "POST":
            return response(request.body)
        return [b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nshort", Close]

    with Upstream(handler) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}
        with AgentProcess({"services": services, "why": {"header": True}}) as agent:
            with RawClient(agent.egress) as client:
                record = json.loads(client.get("/", "x", WHY).body)
                assert (record["status"], record["flag"]) == (200, "UC")
                assert steps(record, "try failed")[0]["outcome"] == "reset"
            with RawClient(agent.egress) as client:
                client.send(b"POST /p HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nX-Pilotfish-Why: 1\r\n\r\nabc")
                record = json.loads(client.reply("POST").body)
                assert (record["request"]["method"], record["status"]) == ("POST", 200)
                assert upstream.requests[-1].body == b"abc"


def test_large_heads_shorten_the_history() -> None:
    with Upstream(response("hello")) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}
        with AgentProcess({"services": services}) as agent, RawClient(agent.egress) as client:

            def asked(number: int, cookie: str = "") -> None:
                client.send(f"GET /{number} HTTP/1.1\r\nHost: web\r\nX-Request-Id: r{number}\r\n{cookie}\r\n".encode())
                assert client.reply("GET").status == 200

            asked(0)
            for number in range(1, 71):
                asked(number, f"Cookie: a={'x' * 10_000}\r\n")
            known = {number: agent.call(f"/why?id=r{number}")[0] for number in (0, 1, 6, 7, 70)}
            assert known == {0: 200, 1: 404, 6: 404, 7: 200, 70: 200}


def test_recent_requests_are_explained_by_id() -> None:
    answers = iter([response("no", 502), response("hello", headers=[("Cache-Control", "max-age=60")])])
    with Upstream(lambda _: next(answers, response("more"))) as upstream, Upstream(response("other")) as other:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}, "retries": {"backoff_base": 0}}}
        services["two"] = {"hosts": ["two"], "endpoints": [upstream.address, other.address]}
        with AgentProcess({"services": services, "why": {"recent": 3}}) as agent, RawClient(agent.egress) as client:
            assert client.get("/a", "x", "X-Request-Id: first").body == b"hello"
            record = agent.get("/why?id=first")
            assert record["id"] == "first"
            assert steps(record, "admission")[0]["retries_in_flight"] == 0
            assert [step["status"] for step in steps(record, "response discarded")] == [502]
            assert [step["number"] for step in steps(record, "try")] == [1, 2]
            assert [step["status"] for step in steps(record, "response")] == [200]

            assert client.get("/a", "x", "X-Request-Id: second").body == b"hello"
            record = agent.get("/why?id=second")
            assert (record["outcome"], record["service"]) == ("hit", "web")
            assert steps(record, "lookup")[0]["section"] == "RFC 9111 4.2"

            client.get("/b", "two")
            made = agent.get("/why?target=/b")
            compared = steps(made, "try")[0]["compared"]
            assert {row["address"] for row in compared} == {upstream.address, other.address}
            assert all(row["cost"] == 0 for row in compared)  # no endpoint has been tried yet
            assert agent.get(f"/why?id={made['id']}") == made
            client.get("/b", "nobody", "X-Request-Id: last")
            assert agent.call("/why?id=first")[0] == 404, "only the latest three are kept"
            assert agent.call("/why?id=never")[0] == 404


def test_history_can_be_disabled() -> None:
    with Upstream(response("hello")) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address]}}
        with AgentProcess({"services": services, "why": {"recent": 0, "header": True}}) as agent, RawClient(agent.egress) as client:
            client.get("/", "x", "X-Request-Id: one")
            assert agent.call("/why?id=one")[0] == 404
            assert json.loads(client.get("/", "x", WHY).body)["status"] == 200


@pytest.mark.parametrize("header", [True, False])
def test_cli_prints_a_readable_explanation(header: bool) -> None:
    with Upstream(response("hello", headers=[("Cache-Control", "max-age=60")])) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}}}
        with AgentProcess({"services": services, "why": {"header": header}}) as agent:
            for outcome in ("miss", "hit"):
                places = ["--proxy", agent.url, "--admin", f"http://{agent.admin[0]}:{agent.admin[1]}"]
                run = pilotfish("why", "http://shop.local/a", *places)
                assert run.returncode == 0, run.stderr
                assert run.stdout.startswith(f"GET http://shop.local/a -> 200 ({outcome})"), run.stdout
                assert "RFC 9111 4" in run.stdout


def test_the_command_names_the_listener_that_it_did_not_reach() -> None:
    run = pilotfish("why", "http://shop.local/a", "--proxy", "127.0.0.1:1")
    assert run.returncode == 1
    assert (
        run.stderr == "pilotfish why: cannot connect to an agent at 127.0.0.1:1: [Errno 111] Connection refused. Pass --proxy HOST:PORT\n"
    )


def test_cli_rejects_https_and_accepts_schemeless_urls() -> None:
    with Upstream(response("ok")) as upstream:
        services = {"web": {"hosts": ["shop"], "endpoints": [upstream.address]}}
        with AgentProcess({"services": services}) as agent:
            where = ("--proxy", agent.url, "--admin", "{}:{}".format(*agent.admin))
            told = pilotfish("why", "https://shop/a", *where)
            assert told.returncode == 1 and "tunnel" in told.stderr
            assert "GET http://shop/a -> 200" in pilotfish("why", "shop/a", *where).stdout
            assert len(upstream.requests) == 1
