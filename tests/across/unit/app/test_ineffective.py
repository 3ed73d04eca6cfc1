"""Settings that can match no request are reported with their remedy, and their corrections are not."""

import pytest

from agent.app.ineffective import ineffective_settings
from agent.app.settings import parse
from agent.proxy.plugins.loader import build_plugin

WEB = "services: {web: {hosts: [web], endpoints: ['127.0.0.1:9'], %s}}\n"
PLUGIN = WEB % "" + "plugins: [{name: %s, config: {%s}}]"
AUTH = PLUGIN % ("auth", "api_keys: {keys: {ann: key-of-ann-0123456789}}, %s")
ROUTE = WEB % "routes: [{match: {%s}}]"
CASES = [
    (AUTH % "services: [%s]", "application", "web", "write web"),
    (AUTH % "rules: [{match: {paths: ['%s']}}]", "admin*", "/teams/{id}/billing", "/prefix*"),
    (AUTH % "rules: [{match: {paths: ['%s']}}]", "/admin/.*", "/teams/*/billing", "regex"),
    (AUTH % "rules: [{match: {methods: [%s]}}]", "DELET", "delete", "write DELETE"),
    (AUTH % "exempt: [{methods: [%s]}]", "get", "GET", "write GET"),
    (AUTH % "exempt: [{paths: ['%s']}]", "/*/health", "/health*", "exempts nothing"),
    (AUTH % "exempt: [{paths: ['%s']}], rules: [{match: {paths: [/a/b]}}]", "/a*", "/a", "narrow"),
    (PLUGIN % ("canary", "canaries: [{to: %s}]"), "next", "web", "write web"),
    (PLUGIN % ("mirror", "mirrors: [{to: %s}]"), "shadow", "web", "write web"),
    (PLUGIN % ("body_limit", "limits: [{match: {services: [%s]}, bytes: 1}]"), "Web", "web", "write web"),
    (PLUGIN % ("header_rules", "rules: [{match: {methods: ['%s']}}]"), "*", "PURGE", "leave `methods` out"),
    (ROUTE % "prefix: '%s'", "/api/*/users", "/api/*", "without wildcards"),
    (ROUTE % "path: '%s'", "/users/:id", "/models/m:generate", "`regex`"),
    (ROUTE % "regex: '%s'", "api/.*", "/api/.*", "begin it with /"),
    (ROUTE % "methods: [%s]", "PSOT", "TRACK", "write POST"),
    (ROUTE % "hosts: [%s]", "other", "web", "`hosts`"),
    (WEB % "routes: [{match: {prefix: /a}}, {match: {path: %s}}]", "/a/b", "/ab", "move it above"),
    (WEB % "rate_limits: [{requests: 1, key: '%s'}]", "path:/login", "path", "on a route"),
    (WEB % "cache: {ttl: [{status: [%s], ttl: 1s}]}", "2", "200", "200 to 599"),
    ("access: {grants: {%s: [{resource: admin}]}}", "nobody", "anonymous", "access.tokens"),
    ("access: {grants: {anonymous: [{resource: admin, prefix: '%s'}]}}", "/cache*", "/cache", "before the *"),
]


def problems(text, is_complete=True):
    settings = parse(text, {})
    return ineffective_settings(settings, [build_plugin(config, "") for config in settings.plugins], is_complete=is_complete)


@pytest.mark.parametrize(("template", "wrong", "right", "remedy"), CASES, ids=[case[1] for case in CASES])
def test_the_remedy_is_named(template, wrong, right, remedy):
    [problem] = problems(template % wrong)
    assert remedy in problem
    assert problems(template % right) == []


def test_a_file_for_a_pod_may_name_what_the_injector_adds():
    assert problems(AUTH % "services: [application, 'cart.shop:80']", is_complete=False) == []
    assert problems("listen: {reuse_port: false}\n" + AUTH % "services: [application]", is_complete=False) == []
