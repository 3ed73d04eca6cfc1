"""`pilotfish check` names identities, rules and keys that do not reach where a file's author may expect."""

import json

import pytest

from agent.app.access_warnings import access_warnings
from agent.app.settings import read
from agent.proxy.plugins.loader import build_plugin

KEYS = {"keys": {"ann": "key-of-ann-0123456789"}, "identity_header": "X-User"}


@pytest.fixture
def warnings(tmp_path):
    def of(**config):
        path = tmp_path / "pilotfish.yaml"
        path.write_text(json.dumps(config))
        settings = read(path, {}).settings
        return access_warnings(settings, [build_plugin(entry, "plugin") for entry in settings.plugins])

    return of


def service(name, **more):
    return {"hosts": [name], "endpoints": [f"{name}:443"], **more}


def auth(**more):
    return {"name": "auth", "config": {"api_keys": KEYS, **more}}


@pytest.mark.parametrize(
    ("host", "more", "is_warned"),
    [
        ("api.second.example", {}, True),
        ("eu.first.example", {}, False),
        ("api.second.example", {"model_api": {"client_credentials": "pass"}}, False),
        ("api.second.example", {"model_api": {"client_credentials": "drop"}}, False),
        ("api.second.example", {"request_headers": {"set": {"Authorization": "Bearer second"}}}, False),
    ],
)
@pytest.mark.parametrize("way", ["split", "mirror", "canary"])
def test_a_key_that_stays_in_its_tls_domain(warnings, way, host, more, is_warned):
    routes = {"split": [{"split": [{"service": "next", "weight": 1}]}], "mirror": [{"mirror": [{"service": "next"}]}], "canary": []}[way]
    canary = {"name": "canary", "config": {"canaries": [{"match": {"services": ["llm"]}, "to": "next", "share": 0.1}]}}
    model = {"tls": {}, "model_api": {}}
    first = service("api.first.example", routes=routes, request_headers={"set": {"Authorization": "Bearer first"}}, **model)
    found = warnings(services={"llm": first, "next": service(host, **model | more)}, plugins=[canary] if way == "canary" else [])
    assert [text.startswith("services.next: gets no credentials from llm") for text in found] == [True] * is_warned


@pytest.mark.parametrize(
    ("header", "protected", "is_warned"), [("x-user", ["web"], True), ("X-Tenant", ["web"], False), ("X-User", ["web", "jobs"], False)]
)
def test_a_limit_on_a_header_that_auth_removes(warnings, header, protected, is_warned):
    services = {"web": service("web"), "jobs": service("jobs", rate_limits=[{"requests": 1, "key": f"header:{header}"}])}
    found = warnings(services=services, plugins=[auth(services=protected)])
    assert [text.startswith(f"services.jobs: tells users apart by {header}") for text in found] == [True] * is_warned


@pytest.mark.parametrize(
    ("protected", "guarded", "phrases"), [([], [], ["also covers"]), (["web"], [], ["may not cover"]), ([], ["web"], [])]
)
def test_a_rule_beside_a_rewrite_to_another_backend(warnings, protected, guarded, phrases):
    route = {"match": {"prefix": "/blog"}, "rewrite": {"prefix": "/"}, "split": [{"service": "blog", "weight": 1}]}
    rule = {"match": {"services": guarded, "paths": ["/admin*"]}}
    found = warnings(
        services={"web": service("web", routes=[route]), "blog": service("blog")}, plugins=[auth(services=protected, rules=[rule])]
    )
    assert all(phrase in text for phrase, text in zip(phrases, found, strict=True))
