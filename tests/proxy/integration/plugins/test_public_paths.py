"""Exempt requests stay public when they move, and only an exemption lets a rewrite open a guarded path."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until
from tests.proxy.integration.plugins.test_edited_requests import SPLIT, post
from tests.proxy.integration.plugins.test_selection import ANN, BO, KEYS, plugin, service

MOVES = ("split", "canary", "models", "mirror", "copy")
CHAT = "/v1/chat/completions"


@pytest.fixture(scope="module")
def upstream():
    with Upstream(response()) as server:
        yield server


def moving(first, second, **auth):
    """Return a configuration with one service for each way to reach the service `next`."""
    ways = {
        "split": {"routes": [SPLIT]},
        "canary": {},
        "models": {"model_api": {"models": {"small": "next"}}},
        "mirror": {"routes": [{"mirror": [{"service": "next"}]}]},
        "copy": {},
    }
    services = {way: service(first, way, **settings) for way, settings in ways.items()}
    plugins = [
        plugin("auth", api_keys=KEYS, exempt=[{"services": list(MOVES), "paths": ["/v1/*"]}], **auth),
        plugin("canary", canaries=[{"match": {"services": ["canary"]}, "to": "next", "share": 1}]),
        plugin("mirror", mirrors=[{"match": {"services": ["copy"]}, "to": "next"}]),
    ]
    return {"services": {**services, "next": service(second, "next")}, "plugins": plugins}


@pytest.mark.parametrize("named", [None, [], [*MOVES, "next"]], ids=["no-rule", "general-rule", "shared-rule"])
def test_an_exempt_request_stays_public_when_it_moves(upstream, named):
    rules = [] if named is None else [{"match": {"services": named}, "identities": ["ann"]}]
    with Upstream(response()) as second, AgentProcess(moving(upstream, second, rules=rules)) as agent:
        assert {post(agent, CHAT, way, "X-User: ann") for way in MOVES} == {200}
        wait_until(lambda: len(second.requests) == len(MOVES), "the copies")
        assert {post(agent, "/private", way) for way in MOVES} == {401}
        assert post(agent, CHAT, "next") == 401
    assert {seen.header("x-user") for seen in second.requests} == {None}


@pytest.mark.parametrize(
    "reserving",
    [{"services": ["next"]}, {"rules": [{"match": {"services": ["next"]}}]}],
    ids=["only-protected-service", "rule"],
)
def test_an_exemption_does_not_open_a_reserved_service(upstream, reserving):
    with Upstream(response()) as second, AgentProcess(moving(upstream, second, **reserving)) as agent:
        assert [post(agent, CHAT, way) for way in MOVES] == [401, 401, 401, 200, 200]
        assert {post(agent, CHAT, way, ANN) for way in MOVES} == {200}
        wait_until(lambda: len(second.requests) >= len(MOVES), "the copies")
    assert [seen.header("x-user") for seen in second.requests] == ["ann"] * len(MOVES)


def prefix(before, after):
    return {"match": {"prefix": before}, "rewrite": {"prefix": after}}


def regex(match, pattern, substitution):
    return {"match": match, "rewrite": {"regex": pattern, "substitution": substitution}}


ROUTES = [
    prefix("/v2", "/"),
    prefix("/public/status", "/admin/status"),
    prefix("/public", "/"),
    prefix("/manage", "/admin"),
    prefix("/status", "/admin/status"),
    prefix("/demo", "/admin"),
    regex({"prefix": "/old"}, r"^/old/(.*)", r"/\1"),
    regex({"path": "/panel"}, r"panel", "admin"),
    regex({"prefix": "/about"}, r"^/about$", "/admin"),
    regex({"prefix": "/avatars"}, r"^/avatars/(.*)", r"/admin/avatars/\1"),
]
EXEMPT = ["/public*", "/demo*", "/v2/admin/health", "/v2/admin/docs/*", "/admin/ping"]


@pytest.fixture(scope="module")
def client(upstream):
    """A client of three services with the same rewrites, of which two send their requests on."""
    services = {
        "web": service(upstream, "web", routes=ROUTES),
        "split": service(upstream, "split", routes=[{**route, **SPLIT} for route in ROUTES]),
        "canary": service(upstream, "canary", routes=ROUTES),
        "next": service(upstream),
        "unlisted": service(upstream),
    }
    rewriting = ["web", "split", "canary"]
    rules = [
        {"match": {"paths": ["/admin*"]}, "identities": ["ann"]},
        {"match": {"paths": ["/admin/status/keys"]}, "identities": ["ann"]},
    ]
    exempt = [{"services": rewriting, "paths": EXEMPT}]
    plugins = [
        plugin("auth", api_keys=KEYS, services=[*rewriting, "next"], rules=rules, exempt=exempt),
        plugin("canary", canaries=[{"match": {"services": ["canary"]}, "to": "unlisted", "share": 1}]),
    ]
    with AgentProcess({"services": services, "plugins": plugins}) as agent, RawClient(agent.egress) as client:
        yield client


@pytest.mark.parametrize("host", ["web", "split", "canary"])
@pytest.mark.parametrize(
    "path",
    [
        "/v2/admin/users",
        "/v2/Admin",
        "/old/admin",
        "/public/admin",
        "/manage",
        "/manage/users",
        "/status",
        "/status/a%20b?c",
        "/panel",
        "/about",
        "/avatars/bo",
        "/public/status",
        "/status/keys",
        "/status/..%2Fusers",
        "/avatars/..;/users",
    ],
)
def test_no_rewrite_leads_around_a_rule(client, upstream, host, path):
    before = len(upstream.requests)
    assert [client.get(path, host).status, client.get(path, host, BO).status] == [401, 403]
    assert client.get(path, host, ANN).status == 200
    assert [seen.header("x-user") for seen in upstream.requests[before:]] == ["ann"]


@pytest.mark.parametrize("host", ["web", "split", "canary"])
@pytest.mark.parametrize(
    ("path", "sent", "is_public"),
    [
        ("/v2/users", "/users", False),
        ("/v2/admin/ping", "/admin/ping", False),
        ("/public/logo", "/logo", True),
        ("/demo/users", "/admin/users", True),
        ("/v2/admin/health", "/admin/health", True),
        ("/v2/admin/docs/a", "/admin/docs/a", True),
    ],
)
def test_an_unguarded_or_exempt_path_stays_open(client, upstream, host, path, sent, is_public):
    assert client.get(path, host).status == (200 if is_public else 401)
    assert client.get(path, host, BO).status == 200
    assert upstream.requests[-1].target == sent


def test_no_rewrite_of_a_models_service_leads_around_its_rule(upstream):
    services = {
        "llm": service(upstream, "llm", model_api={"models": {"small": "next"}}),
        "next": service(upstream, routes=[prefix("/v1", "/")]),
    }
    rule = {"match": {"services": ["next"], "paths": ["/chat/*"]}, "identities": ["ann"]}
    with AgentProcess({"services": services, "plugins": [plugin("auth", api_keys=KEYS, rules=[rule])]}) as agent:
        assert [post(agent, CHAT, "llm", key) for key in (BO, ANN)] == [403, 200]


@pytest.mark.parametrize("guarded", [["web"], ["blog"], []])
def test_a_rule_covers_a_rewritten_path_at_another_backend(upstream, guarded):
    route = {**prefix("/blog", "/"), "split": [{"service": "blog", "weight": 1}]}
    rule = {"match": {"services": guarded, "paths": ["/admin/*"]}, "identities": ["ann"]}
    auth = plugin("auth", api_keys=KEYS, services=["web"], rules=[rule], exempt=[{"paths": ["/blog/admin/login"]}])
    with Upstream(response()) as blog:
        services = {"web": service(upstream, "web", routes=[route]), "blog": service(blog)}
        with AgentProcess({"services": services, "plugins": [auth]}) as agent, RawClient(agent.egress) as client:
            assert [client.get("/blog/admin", "web", key).status for key in (BO, ANN)] == [403, 200]
            assert client.get("/blog/administering", "web", BO).status == client.get("/blog/admin/login", "web").status == 200


REPORTING_PLUGIN = """
from agent.hooks import Answer, Plugin

class Report(Plugin):
    def on_rewrite(self, request, original):
        return Answer(200, body=" ".join([request.named_path, *request.other_backends]).encode())
"""


def test_a_plugin_learns_what_a_rewrite_spells_out_and_where_it_leads(upstream, tmp_path):
    (tmp_path / "report.py").write_text(REPORTING_PLUGIN)
    routes = [{**prefix("/blog", "/posts"), "split": [{"service": "blog", "weight": 1}]}, *ROUTES]
    plugins = [{"name": "report", "path": str(tmp_path / "report.py"), "budget": "10s"}]
    with Upstream(response()) as blog:
        services = {"web": service(upstream, "web", routes=routes), "blog": service(blog)}
        with AgentProcess({"services": services, "plugins": plugins}) as agent, RawClient(agent.egress) as client:
            reports = [client.get(path, "web").body for path in ("/blog/a", "/about", "/v2/a", "/status/..%2Fa")]
    assert reports == [b"/posts* blog", b"/admin", b"", b""]
