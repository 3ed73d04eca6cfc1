"""A moved or copied request gets the headers that are meant for its destination, and no removed key."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until
from tests.proxy.integration.plugins.test_edited_requests import SPLIT, post, setting
from tests.proxy.integration.plugins.test_selection import plugin, service

INHERITING = ["split", "canary", "mirror"]
VERSIONS = [*INHERITING, "copy"]
PROVIDERS = ["models", "fallback"]
WAYS = [*VERSIONS, *PROVIDERS]
GUEST = "X-Guest: 1"
SIGNER = """
from agent.hooks import Plugin, RequestChanges

class Signer(Plugin):
    def on_request(self, request):
        removed = ("X-Api-Key",) if request.header("X-Guest") else ()
        return RequestChanges({"X-Signature": "signed"}, removed)
"""


def keyed(**headers):
    return {"request_headers": {"set": {name.replace("_", "-"): value for name, value in headers.items()}}}


def arriving(ways, plugins, names, *, first=None, route=None, second=None, calls=((),)):
    """Send each call along each way to the service `next`, and return the named headers that it got."""
    route = route or {}
    settings = {
        "split": {"routes": [{**route, **SPLIT}]},
        "canary": {"routes": [route]},
        "mirror": {"routes": [{**route, "mirror": [{"service": "next"}]}]},
        "copy": {},
        "models": {"model_api": {"models": {"small": "next"}, "metrics_path": ""}},
        "fallback": {"model_api": {"fallback": "next", "metrics_path": ""}},
    }
    movers = [
        plugin("canary", canaries=[{"match": {"services": ["canary"]}, "to": "next", "share": 1}]),
        plugin("mirror", mirrors=[{"match": {"services": ["copy"]}, "to": "next"}]),
    ]
    with Upstream(response("", 503)) as failing, Upstream(response()) as destination:
        services = {way: service(failing, way, **settings[way], **(first or {})) for way in WAYS}
        services["next"] = service(destination, **(second or {}))

        def received():
            return [seen for seen in destination.requests if seen.method == "POST"]

        found = {way: [] for way in ways}
        with AgentProcess({"services": services, "plugins": [*plugins, *movers]}) as agent:
            for way in ways:
                for headers in calls:
                    count = len(received())
                    post(agent, "/v1/chat/completions", way, *headers)
                    [seen] = wait_until(lambda count=count: received()[count:], f"the request by {way}")
                    found[way].append(tuple(seen.header(name) for name in names))
    return found


@pytest.mark.parametrize("kind", [{}, {"model_api": {"metrics_path": ""}}], ids=["application", "model"])
def test_a_general_rule_reaches_a_service_with_its_own_key(kind):
    rules = [plugin("header_rules", rules=[setting([], "X-Mesh-Token", "mesh")])]
    found = arriving(VERSIONS, rules, ["x-mesh-token"], second=keyed(X_Api_Key="second") | kind)
    assert found == {way: [("mesh",)] for way in VERSIONS}


def test_a_general_rule_gives_no_other_provider_the_first_ones_key():
    rules = [setting([], "Authorization", "first"), setting([], "X-Api-Key", "first")]
    names = ["authorization", "x-api-key"]
    second = keyed(Authorization="second")
    found = arriving(PROVIDERS, [plugin("header_rules", rules=rules)], names, second=second)
    assert found == {way: [("second", None)] for way in PROVIDERS}


def test_a_general_rule_does_not_replace_a_model_services_key():
    rules = [plugin("header_rules", rules=[setting([], "Authorization", "first")])]
    second = keyed(Authorization="second") | {"model_api": {"metrics_path": ""}}
    assert arriving(WAYS, rules, ["authorization"], second=second) == {way: [("second",)] for way in WAYS}


def test_a_general_key_takes_the_place_of_the_first_services():
    rules = [setting([], "X-Token", "general"), setting(WAYS, "X-Token", "first"), setting(WAYS, "X-Api-Key", "first")]
    second = {"request_headers": {"add": {"X-Api-Key": "second"}}}
    found = arriving(VERSIONS, [plugin("header_rules", rules=rules)], ["x-token", "x-api-key"], second=second)
    assert found == {way: [("general", "second")] for way in VERSIONS}


def test_the_destinations_rules_keep_their_order_and_read_the_clients_headers():
    rules = [
        setting(["next"], "X-Token", "staff"),
        {"when": {"X-Guest": "*"}, "request": {"set": {"X-Token": "guest"}, "remove": ["X-Guest"]}},
        {"match": {"services": ["next"]}, "when": {"X-Guest": "*"}, "request": {"remove": ["X-Api-Key"]}},
    ]
    plugins = [plugin("header_rules", rules=rules)]
    found = arriving(VERSIONS, plugins, ["x-token", "x-api-key"], second=keyed(X_Api_Key="second"), calls=[(), (GUEST,)])
    assert found == {way: [("staff", "second"), ("guest", None)] for way in VERSIONS}


@pytest.fixture
def signer(tmp_path):
    """A plugin without `on_reroute`."""
    (tmp_path / "signer.py").write_text(SIGNER)
    return [{"name": "signer", "path": str(tmp_path / "signer.py"), "budget": "10s"}]


def test_an_older_plugins_header_reaches_another_version_but_no_other_provider(signer):
    found = arriving(WAYS, signer, ["x-signature"], second=keyed(X_Api_Key="second"))
    assert found == {way: [(None if way in PROVIDERS else "signed",)] for way in WAYS}


def test_a_key_that_an_older_plugin_removes_stays_removed(signer):
    found = arriving(WAYS, signer, ["x-api-key"], second=keyed(X_Api_Key="second"), calls=[(), (GUEST,)])
    assert found == {way: [("second",), (None,)] for way in WAYS}


@pytest.mark.parametrize(
    ("ways", "named", "second"),
    [
        (INHERITING, [], {}),
        (INHERITING, WAYS, {}),
        (VERSIONS, WAYS, keyed(X_Api_Key="staff")),
        (WAYS, [], keyed(X_Api_Key="staff", X_Token="other")),
    ],
    ids=["general", "first-service", "repeated-key", "own-keys"],
)
def test_a_key_that_a_rule_removes_stays_removed(ways, named, second):
    rule = {"match": {"services": named}, "when": {"X-Guest": "*"}, "request": {"remove": ["X-Api-Key"]}}
    plugins = [plugin("header_rules", rules=[rule])]
    found = arriving(ways, plugins, ["x-api-key"], first=keyed(X_Api_Key="staff"), second=second, calls=[(), (GUEST,)])
    assert found == {way: [("staff",), (None,)] for way in ways}


def test_a_routes_exceptions_hold_at_a_version_with_the_same_headers():
    headers = keyed(X_Api_Key="staff", X_Tier="staff", X_Stage="live")
    route = {"request_headers": {"remove": ["X-Api-Key"], "set": {"X-Tier": "guest", "X-Token": "route"}}}
    names = ["x-api-key", "x-tier", "x-token", "x-stage"]
    found = arriving(INHERITING, [], names, first=headers, route=route, second=headers)
    assert found == {way: [(None, "guest", "route", "live")] for way in INHERITING}


def test_a_copy_to_the_routes_own_service_is_rewritten():
    route = {"match": {"prefix": "/v2"}, "rewrite": {"prefix": "/"}, "mirror": [{"service": "web"}]}
    with Upstream(response()) as upstream:
        with AgentProcess({"services": {"web": service(upstream, "web", routes=[route])}}) as agent:
            post(agent, "/v2/a", "web")
            wait_until(lambda: len(upstream.requests) == 2, "the copy")
        assert [seen.target for seen in upstream.requests] == ["/a", "/a"]
