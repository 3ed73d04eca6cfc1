"""Keys, limits and the cache stay right when plugins edit a request."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream
from tests.harness.wait import wait_until
from tests.proxy.integration.plugins.test_selection import ANN, BO, KEYS, plugin, service

SPLIT = {"split": [{"service": "next", "weight": 1}]}


@pytest.fixture
def upstream():
    body = b'{"usage": {"prompt_tokens": 500, "completion_tokens": 500}}'
    head = b"HTTP/1.1 200 OK\r\nCache-Control: max-age=600\r\nContent-Type: application/json\r\n"
    with Upstream(head + b"Content-Length: %d\r\n\r\n" % len(body) + body) as server:
        yield server


def post(agent, path, host, *headers):
    body = '{"model": "small", "messages": [{"role": "user", "content": "Hello"}]}'
    lines = [f"POST {path} HTTP/1.1", f"Host: {host}", "Content-Type: application/json", f"Content-Length: {len(body)}"]
    with RawClient(agent.egress) as client:
        client.send("\r\n".join([*lines, *headers, "", body]).encode())
        return client.reply().status


def setting(services, name, value):
    return {"match": {"services": services}, "request": {"set": {name: value}}}


@pytest.mark.parametrize("set_by", ["service", "plugin"])
def test_a_service_whose_key_a_plugin_sets_gets_no_other(upstream, set_by):
    ways = {
        "split": {"routes": [SPLIT]},
        "mirror": {"routes": [{"mirror": [{"service": "next"}]}]},
        "models": {"model_api": {"models": {"small": "next"}}},
        "canary": {},
        "copy": {},
    }
    key = {"set": {"X-Api-Key": "first"}} if set_by == "service" else {}
    services = {way: service(upstream, way, request_headers=key, **more) for way, more in ways.items()}
    rules = [setting(["next"], "Authorization", "second")]
    if set_by == "plugin":
        rules.append(setting(list(ways), "X-Api-Key", "first"))
    plugins = [
        plugin("header_rules", rules=rules),
        plugin("canary", canaries=[{"match": {"services": ["canary"]}, "to": "next", "share": 1}]),
        plugin("mirror", mirrors=[{"match": {"services": ["copy"]}, "to": "next"}]),
    ]

    def received():
        return [seen for seen in upstream.requests if seen.header("authorization") == "second"]

    with AgentProcess({"services": {**services, "next": service(upstream)}, "plugins": plugins}) as agent:
        assert {post(agent, "/v1/chat/completions", way, "Cookie: a=1") for way in ways} == {200}
        wait_until(lambda: len(received()) == len(ways), "the copies")
    assert {seen.header("x-api-key") for seen in received()} == {None}
    assert [seen.header("host") for seen in received() if not seen.header("cookie")] == ["models"]


def test_rules_for_both_versions_give_both_the_same_result(upstream):
    route = {"match": {"prefix": "/api"}, "rewrite": {"prefix": "/"}, **SPLIT}
    web = service(upstream, "web", routes=[route], request_headers={"set": {"X-Api-Key": "shared"}})
    both = ["web", "next"]
    rules = [setting(both, "X-Token", "staff"), {"when": {"X-Guest": "*"}, "request": {"remove": ["X-Token"]}}]
    limits = [{"match": {"paths": ["/api/upload"]}, "bytes": 999}, {"match": {"services": both}, "bytes": 9}]
    plugins = [plugin("header_rules", rules=rules), plugin("body_limit", limits=limits)]
    with AgentProcess({"services": {"web": web, "next": service(upstream)}, "plugins": plugins}) as agent:
        with RawClient(agent.egress) as client:
            for path, header in (("/a", "X-Guest: 1"), ("/api/b", "X-Guest: 1"), ("/api/c", "X-Other: 1")):
                client.get(path, "web", header)
        assert [seen.header("x-token") for seen in upstream.requests] == [None, None, "staff"]
        assert [post(agent, path, "web") for path in ("/api/upload", "/api/other")] == [200, 413]
    assert {seen.header("x-api-key") for seen in upstream.requests} == {"shared"}


def test_stripped_credentials_still_key_the_cache_and_limits(upstream):
    limit = {"per": "1000h", "key": "header:X-Api-Key"}
    services = {
        "cached": service(upstream, "cached", cache={"enabled": True, "key_headers": ["X-Api-Key"]}),
        "requests": service(upstream, "requests", rate_limits=[{"requests": 1, **limit}]),
        "tokens": service(upstream, "tokens", model_api={}, rate_limits=[{"tokens": 900, **limit}]),
    }
    plugins = [plugin("auth", api_keys=KEYS, strip_credentials=True, cache="shared")]
    with AgentProcess({"services": services, "plugins": plugins}) as agent, RawClient(agent.egress) as client:
        for key in (ANN, BO, ANN):
            client.get("/me", "cached", key)
        assert [seen.header("x-user") for seen in upstream.requests if seen.target == "/me"] == ["ann", "bo"]
        for host in ("requests", "tokens"):
            assert [post(agent, "/v1/chat/completions", host, key) for key in (ANN, BO, ANN)] == [200, 200, 429]
    assert {seen.header("x-api-key") for seen in upstream.requests} == {None}


def test_a_version_that_repeats_the_first_ones_key_loses_no_header(upstream):
    key = {"set": {"X-Api-Key": "shared"}}
    route = {"request_headers": {"set": {"X-Route-Token": "route"}}, **SPLIT}
    web = service(upstream, "test", routes=[route], request_headers=key)
    services = {"web": web, "next": service(upstream, request_headers=key)}
    rules = [setting([], "X-Mesh-Token", "mesh"), setting(["next"], "X-Authority", "{authority}")]
    with AgentProcess({"services": services, "plugins": [plugin("header_rules", rules=rules)]}) as agent:
        assert post(agent, "/", "test") == 200
    expected = {"x-api-key": "shared", "x-route-token": "route", "x-mesh-token": "mesh", "x-authority": "test"}
    assert {name: upstream.requests[0].header(name) for name in expected} == expected


@pytest.mark.parametrize("named", [[], ["next"]])
def test_a_key_that_a_rule_removes_stays_removed_after_a_split(upstream, named):
    second = service(upstream, "next", request_headers={"set": {"X-Api-Key": "staff"}})
    services = {"web": service(upstream, "web", routes=[SPLIT]), "next": second}
    guests = {"match": {"services": named}, "when": {"X-Guest": "*"}, "request": {"remove": ["X-Api-Key", "X-Token"]}}
    plugins = [plugin("header_rules", rules=[setting(["next"], "X-Token", "staff"), guests])]
    with AgentProcess({"services": services, "plugins": plugins}) as agent:
        for host in services:
            assert {post(agent, "/", host, header) for header in ("X-Guest: 1", "X-Other: 1")} == {200}
    keys = [(seen.header("x-api-key"), seen.header("x-token")) for seen in upstream.requests]
    assert keys == [(None, None), ("staff", "staff")] * 2


def test_a_removed_key_header_splits_the_cache_only_by_what_replaces_it(upstream):
    web = service(upstream, "test", cache={"enabled": True, "key_headers": ["Cookie"]})
    rules = [{"request": {"remove": ["Cookie"], "set": {"X-Tenant": "{cookie:tenant}", "X-Edge": "1"}}}]
    config = {"services": {"web": web}, "plugins": [plugin("header_rules", rules=rules)]}
    with AgentProcess(config) as agent, RawClient(agent.egress) as client:
        for cookie in ("id=1", "id=2", "tenant=a; id=3", "tenant=b", "tenant=a; id=4"):
            client.get("/", "test", f"Cookie: {cookie}")
    assert [seen.header("x-tenant") for seen in upstream.requests] == [None, "a", "b"]


def test_an_upload_path_keeps_its_body_limit_through_a_rewrite(upstream):
    route = {"match": {"prefix": "/api"}, "rewrite": {"prefix": "/"}, **SPLIT}
    services = {"web": service(upstream, "web", routes=[route]), "next": service(upstream)}
    limits = [{"match": {"paths": ["/api/upload"]}, "bytes": 999}, {"match": {"services": ["next"]}, "bytes": 9}]
    with AgentProcess({"services": services, "plugins": [plugin("body_limit", limits=limits)]}) as agent:
        assert [post(agent, path, "web") for path in ("/api/upload", "/api/other")] == [200, 413]


def test_a_plugin_copies_requests_that_a_route_answers_but_not_those_that_it_refuses(upstream):
    routes = [
        {"match": {"path": "/closed"}, "respond": {"status": 403}},
        {"match": {"path": "/moved"}, "redirect": {"path": "/"}},
        {"respond": {"status": 202}},
    ]
    services = {"web": service(upstream, "test", routes=routes), "next": service(upstream)}
    limits = [{"match": {"paths": ["/large"]}, "bytes": 9}]
    plugins = [plugin("body_limit", limits=limits), plugin("mirror", mirrors=[{"to": "next"}])]
    with AgentProcess({"services": services, "plugins": plugins}) as agent:
        statuses = [post(agent, path, "test") for path in ("/closed", "/large", "/moved", "/event")]
        assert statuses == [403, 413, 302, 202]
        wait_until(lambda: len(upstream.requests) >= 2, "the copies")
    assert sorted(seen.target for seen in upstream.requests) == ["/event", "/moved"]
