"""Configuration as people write it: units, merge keys, variables and invisible characters."""

import json

import pytest

from agent.app.settings import ConfigError, parse, read, redacted
from agent.core.units import quantity, with_numbers
from agent.proxy.routing.rewrite import Rewriter
from tests.harness.agent import ROOT


@pytest.fixture
def loaded(tmp_path):
    def load(text, encoding="utf-8", **environ):
        path = tmp_path / "agent.yaml"
        path.write_text(text, encoding=encoding)
        return read(path, environ)

    return load


def error(text, **environ):
    with pytest.raises(ConfigError) as caught:
        parse(text, environ)
    return str(caught.value)


def service(**fields):
    return json.dumps({"services": {"web": {"endpoints": ["a:1"], **fields}}})


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_documented_example(loaded, encoding):
    text = (ROOT / "docs/reference/configuration-syntax.md").read_text().split("```")[1].removeprefix("yaml")
    result = loaded(text, encoding, API_TOKEN="t0ken")
    api = result.settings.services["api"]
    assert (api.cache.enabled, api.timeouts.idle, api.endpoints) == (True, 90, ("api:8080",))
    assert api.request_headers.set == {"Authorization": "Bearer t0ken"}
    assert (result.settings.cache.size, result.warnings) == (512 << 20, [])


def test_units():
    durations = {"1h2m3.5s": 3723.5, "1m 30s": 90, "1s500ms": 1.5, "1m30": None, "1m-3s": None}
    sizes = {"1Gi": 1 << 30, "2M": 2_000_000, "1.5Ki": 1536, "1TiB": 1 << 40, "1Mi1Ki": None, "1i": None}
    assert {text: quantity(text, "duration") for text in durations} == durations
    assert {text: quantity(text, "size") for text in sizes} == sizes
    assert parse("cache: {size: 4Mi}", {}).cache.size == 4 << 20


def test_no_is_a_boolean_only_where_one_is_expected():
    settings = parse("{listen: {reuse_port: No}, agent: {region: no}, plugins: [{name: a, config: {x: no}}]}", {})
    assert (settings.listen.reuse_port, settings.agent.region, settings.plugins[0].config) == (False, "no", {"x": "no"})
    assert [with_numbers("no", kind) for kind in (bool, bool | None, str, bool | str)] == [False, False, "no", "no"]


def test_merge_precedence():
    agent = parse("x-a: &a {id: a, zone: a}\nx-b: &b {<<: *a, zone: b, region: b}\nagent: {id: own, <<: [*a, *b]}", {}).agent
    assert (agent.id, agent.zone, agent.region) == ("own", "a", "b")


def test_expansion_is_bounded():
    doubling = "x-0: &a0 {id: a}\n" + "".join(f"x-{n + 1}: &a{n + 1} {{<<: [*a{n}, *a{n}]}}\n" for n in range(50))
    assert "200000 values" in error(doubling + "agent: *a50")
    assert "merges itself" in error("agent: &a {<<: *a}")
    assert "characters" in error("agent:\n  id: " + "${A}" * 1000, A="x" * 100_000)
    assert "characters" in error(f"x-a: &a {'x' * 100_000}\nplugins: [{{name: a, config: {{x: [{'*a,' * 1000}]}}}}]")


def test_endpoint_urls():
    first, second, third = (
        parse(service(endpoints=["http://a", "HTTP://[::1]:81/", {"address": "http://b:82"}]), {}).services["web"].endpoints
    )
    assert (first, second, third.address) == ("a:80", "[::1]:81", "b:82")
    assert "expected" in error(service(endpoints=["http://a:80/v1"]))


@pytest.mark.parametrize(("prefix", "new", "target"), [("/api/*", "/v2", b"/v2/x"), ("/api/**", "/", b"/x"), ("/*", "/v2/*", b"/v2/api/x")])
def test_wildcard_prefix(prefix, new, target):
    route = parse(service(routes=[{"match": {"prefix": prefix}, "rewrite": {"prefix": new}}]), {}).services["web"].routes[0]
    assert Rewriter(route.rewrite, route.match.prefix).apply(b"/api/x", b"a")[0] == target


@pytest.mark.parametrize(
    ("written", "value", "warnings"),
    [
        ("${A}", "007", 0),
        ("${A:-x}-${EMPTY:-y}-${UNSET:-z}${EMPTY}", "007-y-z", 0),
        ("$${A} $A $$", "${A} $A $$", 0),
        ("${YAML}", "a: [${A}] #", 0),
        ("${UNSET}", "${UNSET}", 1),
        ("${A:?required}", "${A:?required}", 1),
    ],
)
def test_variables(loaded, written, value, warnings):
    result = loaded(f"agent:\n  id: {written}", A="007", EMPTY="", YAML="a: [${A}] #")
    assert (result.settings.agent.id, len(result.warnings)) == (value, warnings)


def test_variables_take_the_type_of_the_setting():
    text = "http: {connections_max: '${N}'}\nlisten: {reuse_port: '${B}'}\nplugins:\n- name: a\n  config:\n    a: ${N}\n    b: '${N}'"
    settings = parse(text, {"N": "12", "B": "yes"})
    assert (settings.http.connections_max, settings.listen.reuse_port, settings.plugins[0].config) == (12, True, {"a": 12, "b": "12"})


@pytest.mark.parametrize("secret", ["s3cret !", "s3cret\n", "s3cret '" * 30])
def test_errors_hide_variable_values(secret):
    for text in ("cache: {size: '${S}'}", "agent: '${S}'", "listen: {egress: ['${S}']}", service(endpoints=[{"address": "${S}"}])):
        message = error(text, S=secret)
        assert "s3cret" not in message
        assert "${S}" in message


def test_config_dump_hides_variable_values():
    shown = redacted(parse(service(request_headers={"set": {"X-Plain": "a ${S}"}}), {"S": "s3cret"}))
    assert shown["services"]["web"]["request_headers"]["set"] == {"X-Plain": "a ${S}"}


def test_warnings(loaded):
    result = loaded(service(routes=[{"match": {"path": "/a/*"}}]), PILOTFISH_AGENT_ZON="a", PILOTFISH_VERSION="1")
    assert [one.path for one in result.warnings] == ["$PILOTFISH_AGENT_ZON", "$PILOTFISH_VERSION", "services.web.routes[0].match.path"]
    assert "did you mean PILOTFISH_AGENT_ZONE?" in result.warnings[0].message


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("agent:\n\tid: a", "line 2 contains a tab"),
        ("agent:\n\u00a0\u00a0id: a", "line 2 contains a non-breaking space"),
        ("agent:\n  id:\u00a0a\n  zone: b", "line 2 contains a non-breaking space"),
        ("```yaml\nagent: {}\n```", "Markdown code fence"),
        ("agent: {id: ${A}}", "in quotes"),
        ("cache: {size: '${A}'}", "A is not set"),
        ("agent: {<<: 1}", "after <<, expected a mapping"),
    ],
)
def test_errors_name_the_cause(text, cause):
    assert cause in error(text)


def test_dns_labels_are_checked():
    for host in ("a..b", "a..", "x" * 64 + ".b"):
        assert "endpoints[0]" in error(service(endpoints=[f"{host}:80"]))
    assert parse(service(endpoints=["a.b.:80"]), {}).services["web"].endpoints == ("a.b.:80",)
