"""Rules select the requests that their author meant, also across reloads and on gRPC."""

import grpc
import pytest

from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.grpc_server import GrpcServer, channel
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

KEYS = {"keys": {"ann": "key-of-ann-0123456789", "bo": "key-of-bo-0123456789"}, "identity_header": "X-User"}
ANN, BO = (f"X-Api-Key: {key}" for key in KEYS["keys"].values())


def plugin(name, **config):
    return {"name": name, "config": config, "budget": "10s"}


@pytest.fixture
def upstream():
    with Upstream(response()) as server:
        yield server


def service(upstream, *hosts, **settings):
    return {"hosts": list(hosts), "endpoints": [upstream.address], **settings}


def test_routes_and_earlier_plugins_never_see_a_forged_identity(upstream):
    routes = [{"match": {"headers": {"X-User": "ann"}}, "respond": {"body": "for ann"}}]
    services = {name: service(upstream, name, routes=routes) for name in ("web", "open")}
    copying = plugin("header_rules", rules=[{"request": {"set": {"X-Copy": "{header:X-User}"}}}])
    plugins = [copying, plugin("auth", api_keys=KEYS, services=["web"])]
    with AgentProcess({"services": services, "plugins": plugins}) as agent, RawClient(agent.egress) as client:
        assert client.get("/", "web", ANN).body == b"for ann"
        assert [client.get("/", host, BO, "X-User: ann").body for host in services] == [b"ok", b"ok"]
    assert [(seen.header("x-user"), seen.header("x-copy")) for seen in upstream.requests] == [("bo", None), (None, None)]


@pytest.mark.parametrize("named", [["inner"], []])
def test_an_open_service_leads_to_a_protected_one_only_with_credentials(upstream, named):
    route = {"match": {"prefix": "/v2"}, "rewrite": {"prefix": "/"}, "split": [{"service": "inner", "weight": 1}]}
    services = {"open": service(upstream, "test", routes=[route]), "inner": service(upstream)}
    rule = {"match": {"services": named, "paths": ["/admin"]}, "identities": ["ann"]}
    plugins = [plugin("auth", api_keys=KEYS, services=["inner"], rules=[rule], strip_credentials=True)]
    with AgentProcess({"services": services, "plugins": plugins}) as agent, RawClient(agent.egress) as client:
        assert client.get("/v2/a").header("www-authenticate") == 'ApiKey realm="pilotfish"'
        assert [client.get("/v2/admin", "test", key).status for key in (BO, ANN)] == [403, 200]
    assert [(seen.target, seen.header("x-user"), seen.header("x-api-key")) for seen in upstream.requests] == [("/admin", "ann", None)]


@pytest.mark.parametrize("name", ["canary", "mirror"])
def test_users_stay_signed_in_at_a_version_with_its_own_key(upstream, name):
    services = {
        "web": service(upstream, "test", request_headers={"set": {"X-Old-Token": "old", "X-Stage": "live"}}),
        "next": service(upstream, request_headers={"set": {"X-New-Token": "new"}}),
    }
    config = {"canaries" if name == "canary" else "mirrors": [{"to": "next", "share": 1}]}
    rules = [{"match": {"services": [one]}, "request": {"set": {f"X-{one}-Key": one}}} for one in services]
    plugins = [plugin("header_rules", rules=rules), plugin(name, **config)]
    with AgentProcess({"services": services, "plugins": plugins}) as agent, RawClient(agent.egress) as client:
        client.get("/?page=2", "test", "Cookie: session=1")
        [seen] = wait_until(lambda: [seen for seen in upstream.requests if seen.header("x-new-token")], "the request")
    assert (seen.target, seen.header("cookie"), seen.header("x-old-token")) == ("/?page=2", "session=1", None)
    assert (seen.header("x-web-key"), seen.header("x-next-key")) == (None, "next")
    assert seen.header("x-stage") == ("live" if name == "canary" else None)


def test_no_spelling_or_reload_escapes_a_route_that_restricts(upstream):
    limit = {"requests": 3, "per": "1000h"}
    routes = [{"match": {"path": "/login"}, "rate_limits": [limit]}, {"match": {"prefix": "/internal"}, "respond": {"status": 403}}]
    with AgentProcess({"services": {"web": service(upstream, "test", routes=routes)}}) as agent, RawClient(agent.egress) as client:
        assert [client.get(path).status for path in ("/Internal/a", "/internals")] == [403, 200]
        assert [client.get(path).status for path in ("/login", "/Login", "/login/", "/LOGIN", "/logins")] == [200, 200, 200, 429, 200]
        for limit["requests"], statuses in ((2, [429]), (3, [200, 429])):
            routes.reverse()
            agent.write()
            agent.post("/reload")
            assert [client.get("/login").status for _ in statuses] == statuses


def test_a_refusal_covers_head_and_holds_before_a_route_for_everything(upstream):
    refusing = {"match": {"regex": "/secret.*", "methods": ["GET"]}, "respond": {"status": 403}}
    routes = [refusing, {"match": {"path": "/secret/size", "methods": ["HEAD"]}}, {"match": {"prefix": "/"}}]
    with AgentProcess({"services": {"web": service(upstream, "test", routes=routes)}}) as agent, RawClient(agent.egress) as client:
        assert [client.get(path).status for path in ("/Secret", "/public")] == [403, 200]
        assert [client.get(path, method="HEAD").status for path in ("/secret", "/secret/size")] == [403, 200]


def test_reloads_start_and_stop_a_canary(upstream):
    canary = {"to": "next", "share": 1}
    services = {"web": service(upstream, "test")}
    with AgentProcess({"services": services, "plugins": [plugin("canary", canaries=[canary])]}) as agent, RawClient(agent.egress) as client:
        assert {client.get().status for _ in range(20)} == {200}
        services["next"] = service(upstream, response_headers={"set": {"X-Version": "2"}})
        for canary["share"], is_valid, version in ((1, True, "2"), ("many", False, "2"), (0, True, None)):
            agent.write()
            assert (agent.call("/reload", {}, "POST")[0] == 200) == is_valid
            assert client.get().header("x-version") == version
        assert "ineffective_settings" not in agent.get("/status")


def test_a_setting_that_protects_nothing_is_reported_but_the_agent_starts(upstream):
    plugins = [plugin("auth", api_keys=KEYS, services=["web"])]
    with AgentProcess({"listen": {"ingress": "127.0.0.1:0"}, "application": service(upstream), "plugins": plugins}) as agent:
        [problem] = agent.event("settings match no request")["problems"]
        assert "write `application`" in problem
        check = pilotfish("check", str(agent.path))
        doctor = pilotfish("doctor", "--admin", agent.addresses["admin"])
    assert (check.returncode, doctor.returncode) == (2, 1)
    assert problem in check.stderr and problem in doctor.stdout


def test_an_api_key_may_share_its_header_with_tokens(upstream):
    auth = plugin("auth", api_keys={**KEYS, "header": "Authorization"}, jwt={"algorithms": ["HS256"], "secret": "s" * 32})
    with AgentProcess({"services": {"web": service(upstream, "test")}, "plugins": [auth]}) as agent, RawClient(agent.egress) as client:
        assert [client.get("/", "test", f"Authorization: Bearer {key}").status for key in (KEYS["keys"]["bo"], "wrong")] == [200, 401]


def test_grpc_gets_reasons_and_a_limit_for_each_message():
    plugins = [plugin("auth", api_keys=KEYS), plugin("body_limit", limits=[{"bytes": "64KiB"}])]
    key = [("x-api-key", KEYS["keys"]["bo"])]
    with (
        GrpcServer() as server,
        AgentProcess({"services": {"web": service(server, "*")}, "plugins": plugins}) as agent,
        channel(agent.addresses["egress"][0]) as stub,
    ):
        chat = stub.stream_stream("/t.Test/Chat")
        assert len(list(chat(iter([bytes(2_000)] * 100), metadata=key, timeout=60))) == 100
        with pytest.raises(grpc.RpcError, match="RESOURCE_EXHAUSTED"):
            list(chat(iter([b"a", bytes(70_000)]), metadata=key, timeout=60))
        with pytest.raises(grpc.RpcError, match=r"(?s)UNAUTHENTICATED.*credentials are needed"):
            list(chat(iter([b"a"]), timeout=60))


def test_dot_segments_do_not_hide_a_path_behind_an_earlier_route(upstream):
    limited = {"match": {"prefix": "/api"}, "rate_limits": [{"requests": 99, "per": "1h"}]}
    routes = [limited, {"match": {"prefix": "/static"}}, {"match": {"prefix": "/admin"}, "respond": {"status": 403}}]
    with AgentProcess({"services": {"web": service(upstream, "test", routes=routes)}}) as agent, RawClient(agent.egress) as client:
        for path in ("/admin/../static/a", "/static/..;/admin", "/static/%2e%2e%2fadmin", "/api/../Admin"):
            assert client.get(path).status == 403, path
        assert {client.get(path).status for path in ("/static/a/../b", "/static/admin", "/api/a..b")} == {200}


def test_a_rule_covers_an_index_with_a_format_and_an_overridden_method(upstream):
    rules = [{"match": match, "identities": ["ann"]} for match in ({"paths": ["/users/*"]}, {"methods": ["DELETE"]})]
    config = {"services": {"web": service(upstream, "test")}, "plugins": [plugin("auth", api_keys=KEYS, rules=rules)]}
    with AgentProcess(config) as agent, RawClient(agent.egress) as client:
        assert [client.get(path, "test", BO).status for path in ("/users.json", "/users.js")] == [403, 200]
        for method, status in (("delete", 403), ("PATCH", 200)):
            assert client.get("/a", "test", BO, f"X-HTTP-Method-Override: {method}", method="POST").status == status
            assert client.get(f"/a?_method={method}", "test", BO, method="POST").status == status


@pytest.mark.parametrize("rest", [{"respond": {"status": 403}}, {"rate_limits": [{"requests": 1, "per": "1000h"}]}])
def test_dot_segments_that_stay_within_open_routes_miss_the_last_one(upstream, rest):
    routes = [{"match": {"prefix": "/Api"}}, {"match": {"prefix": "/static"}}, rest]
    with AgentProcess({"services": {"web": service(upstream, "test", routes=routes)}}) as agent, RawClient(agent.egress) as client:
        client.get("/other")
        for path in ("/Api/a/../b", "/Api/a%2F..%2Fb", "/static/../Api/b"):
            assert client.get(path).status == 200, path
        for path in ("/Api/..%2Fadmin", "/admin/../Api/b", "/Api/..;/api/b"):
            assert client.get(path).status == (403 if "respond" in rest else 429), path
