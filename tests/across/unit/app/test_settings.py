"""Loading settings from a file and the environment, and reporting every error."""

import json
import re
from pathlib import Path

import pytest
import yaml
from jsonschema import Draft202012Validator

from agent.app.settings import OVERRIDES, ConfigError, Problem, compare, load, parse, redacted

ROOT = Path(__file__).resolve().parents[4]
THE_EXAMPLE = """\
agent: { id: web-1, region: local, zone: a }
listen: { egress: "127.0.0.1:15001", admin: "127.0.0.1:15020" }
services:
  web:
    hosts: ["*"]                       # Host header or absolute-form authority; "*", exact, "*.suffix"
    endpoints: ["127.0.0.1:9000"]      # host:port, weight and zone optional; DNS names are resolved and re-resolved
    cache: { enabled: true }
"""


def test_the_page_names_every_variable() -> None:
    rows = [
        line
        for line in (ROOT / "docs" / "operations" / "agent.md").read_text(encoding="utf-8").splitlines()
        if "`PILOTFISH_AGENT_ID`" in line or "`_TRACING" in line
    ]
    named = {f"PILOTFISH{name.removeprefix('PILOTFISH')}" for row in rows for name in re.findall(r"`([A-Z_]+)`", row)}
    assert named == set(OVERRIDES)


def problems(text: str, **environ: str) -> list[Problem]:
    with pytest.raises(ConfigError) as caught:
        parse(text, environ)
    return caught.value.problems


def told(text: str, **environ: str) -> dict[str, str]:
    return {problem.path: problem.message for problem in problems(text, **environ)}


def test_the_example_works_as_it_is() -> None:
    settings = parse(THE_EXAMPLE, {})
    assert (settings.agent.id, settings.agent.region, settings.agent.zone) == ("web-1", "local", "a")
    assert (settings.listen.egress, settings.listen.admin) == ("127.0.0.1:15001", "127.0.0.1:15020")
    web = settings.services["web"]
    assert (web.hosts, web.endpoints, web.cache.enabled) == (("*",), ("127.0.0.1:9000",), True)


def test_all_errors_report_path_line_found_and_expected() -> None:
    found = problems(
        "agent: { id: 7 }\n"
        "listen:\n"
        "  egress: nowhere\n"
        "  reuse_port: maybe\n"
        "services:\n"
        "  web:\n"
        "    hosts: '*'\n"
        "    endpoints: ['127.0.0.1:9000', '127.0.0.1:99999']\n"
        "  api:\n"
        "    hosts: ['api']\n"
        "    endpoints: ['10.0.0.1']\n"
        "    timeouts: { request: fast, conect: 1s }\n"
        "http: { connections_max: 0 }\n"
        "cache: { size: 1MiB, object_bytes_max: 2MiB }\n"
    )
    assert [(problem.path, problem.line) for problem in found] == [
        ("agent.id", 1),
        ("listen.reuse_port", 4),
        ("services.web.hosts", 7),
        ("services.api.timeouts.conect", 12),
        ("services.api.timeouts.request", 12),
        ("http.connections_max", 13),
        ("cache.object_bytes_max", 14),
    ]
    messages = {problem.path: problem.message for problem in found}
    assert messages["agent.id"] == "found the number 7, expected text: put it in quotes"
    assert messages["services.web.hosts"] == "found '*', expected a list"
    assert messages["services.api.timeouts.conect"] == "unknown key; did you mean connect?"
    assert "found 'fast', expected a duration" in messages["services.api.timeouts.request"]
    assert messages["http.connections_max"] == "found 0, expected at least 1"
    assert "2097152" in messages["cache.object_bytes_max"]
    assert str(found[0]) == "agent.id (line 1): found the number 7, expected text: put it in quotes"


def test_conflict_and_type_error_are_both_reported() -> None:
    found = told("log: { level: loud }\nservices:\n  web: { hosts: ['*'], endpoints: ['nowhere'] }\n")
    assert set(found) == {"log.level", "services.web.endpoints[0]"}


def test_unparsed_values_cause_no_false_conflicts() -> None:
    found = told("listen: { ingress: 7 }\napplication: { endpoints: ['127.0.0.1:8080'] }\n")
    assert set(found) == {"listen.ingress"}


@pytest.mark.parametrize(
    ("text", "path", "words"),
    [
        ("agnet: {}", "agnet", "did you mean agent?"),
        ("agent: { id: x }\nagent: { id: y }", "agent", "twice"),
        ("services: { web: { hosts: ['*'] } }", "services.web.endpoints", "found none"),
        ("services: { web: { hosts: ['*'], endpoints: [] } }", "services.web.endpoints", "expected at least one"),
        ("services: [web]", "services", "found a list, expected a mapping"),
        ("consensus: {voters: {a: 1}}", "consensus.voters", "found a mapping, expected one of 1, 3, 4, 5, 7"),
        ("agent: 7", "agent", "found '7', expected a mapping with id"),
        ("? [a]\n: b", "", "found a list as a key"),
        ("drain: { delay: -1s }", "drain.delay", "at least 0"),
        ("drain: { delay: 4000d }", "drain.delay", "at most 315360000"),
        ("headers: { trace_sample: 120% }", "headers.trace_sample", "at most 1"),
        ("http: { connections_max: 1.5 }", "http.connections_max", "a whole number"),
        ("http: { connections_max: 99999999999 }", "http.connections_max", "at most 2147483647"),
        ("http: { head_bytes_max: 1 }", "http.head_bytes_max", "at least 256"),
        ("http: { head_bytes_max: 2KiB, heads_bytes_max: 1KiB }", "http.heads_bytes_max", "at least http.head_bytes_max"),
        ("listen: { egress: '127.0.0.1:15001', admin: '127.0.0.1:15001' }", "listen.admin", "is taken by listen.egress"),
        ("listen: { egress: 'unix:relative' }", "listen.egress", "expected host:port"),
        ("listen: { egress: 'http://127.0.0.1:80' }", "listen.egress", "expected host:port"),
        ("listen: { egress: '127.0.0.1:٣' }", "listen.egress", "expected host:port"),
        ("listen: { egress: '[::zz]:80' }", "listen.egress", "expected host:port"),
        ("listen: { ingress: '127.0.0.1:1' }", "listen.ingress", "application"),
        ("application: { endpoints: ['127.0.0.1:8080'] }", "application", "listen.ingress is not"),
        (
            "listen: { ingress: '127.0.0.1:1' }\napplication: { endpoints: ['a:1'] }\nservices: { application: { endpoints: ['b:1'] } }",
            "services.application",
            "would receive its requests",
        ),
        ('agent: { id: "a\\nb" }', "agent.id", "printable"),
        ("services: { web: { hosts: ['a b'], endpoints: ['a:1'] } }", "services.web.hosts[0]", "an exact host"),
        ("services: { web: { hosts: ['*.web:80'], endpoints: ['a:1'] } }", "services.web.hosts[0]", "a port may follow"),
        ("services: { web: { endpoints: ['a:1'], health: { path: healthz } } }", "services.web.health.path", "begin with /"),
        ("services: { web: { endpoints: ['a:1'], health: { tcp: true, interval: 0 } } }", "services.web.health.interval", "above 0"),
        ("services: { web: { endpoints: ['a:1'], health: { tcp: true, timeout: 0 } } }", "services.web.health.timeout", "above 0"),
        ("services: { web: { endpoints: ['a:1'], dns: { refresh: 0 } } }", "services.web.dns.refresh", "above 0"),
        ("services: { web: { endpoints: ['a:1'], fault: { abort_status: 1000 } } }", "services.web.fault.abort_status", "200 to 599"),
        (
            "services: { web: { endpoints: ['a:1'], routes: [{ match: { prefix: /a }, rewrite: { prefix: b } }] } }",
            "services.web.routes[0].rewrite.prefix",
            "begin with /",
        ),
        (
            "services: { web: { endpoints: ['a:1'], routes: [{ redirect: { path: new } }] } }",
            "services.web.routes[0].redirect.path",
            "begin with /",
        ),
        (
            "services: { web: { endpoints: ['a:1'], routes: [{ redirect: { path: '/a b' } }] } }",
            "services.web.routes[0].redirect.path",
            "ASCII",
        ),
        (
            "services: { web: { endpoints: ['a:1'], routes: [{ rewrite: { regex: '(a)', substitution: '\\2' } }] } }",
            "services.web.routes[0].rewrite.substitution",
            "groups",
        ),
        (
            "services: { web: { endpoints: ['a:1'], routes: [{ match: { regex: '(' } }] } }",
            "services.web.routes[0].match.regex",
            "expression",
        ),
        ("services: { web: { endpoints: ['a:1'], response_headers: { remove: ['€'] } } }", "services.web.response_headers.remove", "token"),
        (
            'services: { web: { endpoints: ["a:1"], routes: [{ respond: { content_type: "a\\r\\nb" } }] } }',
            "services.web.routes[0].respond.content_type",
            "control",
        ),
        (
            "listen: { ingress: '127.0.0.1:1' }\napplication: { endpoints: ['a:1'], rate_limits: [{ requests: 1, key: nonsense }] }",
            "application.rate_limits[0].key",
            "header:NAME",
        ),
        ('headers: { via: "" }\negress: { unmatched: pass }', "headers.via", "request loops"),
        ('headers: { via: "a\\r\\nEvil: 1" }', "headers.via", "expected a token"),
        ("plugins: [{ name: a, config: { x: !python/name:os.system } }]", "plugins[0].config.x", "tagged"),
        ("plugins: [{ name: a, config: &loop { x: *loop } }]", "plugins[0].config" + ".x" * 65, "levels deep"),
        ("plugins: [{ name: header_rules }, { name: header_rules }]", "plugins[1].name", "twice"),
        ("a: [", "", "is not YAML"),
        ("[" * 5000, "", "nesting"),
        ("--- {}\n--- {}", "", "is not YAML"),
    ],
)
def test_invalid_settings_are_reported(text: str, path: str, words: str) -> None:
    found = told(text)
    assert list(found) == [path]
    assert words in found[path]


def test_yes_and_on_are_text_and_units_are_read() -> None:
    settings = parse(
        "agent: { id: on, zone: yes }\n"
        "drain: { delay: 250ms, timeout: 2m }\n"
        "http: { head_bytes_max: 64KiB, connections_max: 0x10 }\n"
        "headers: { trace_sample: 5% }\n",
        {},
    )
    assert (settings.agent.id, settings.agent.zone) == ("on", "yes")
    assert (settings.drain.delay, settings.drain.timeout) == (0.25, 120.0)
    assert (settings.http.head_bytes_max, settings.http.connections_max) == (65_536, 16)
    assert settings.headers.trace_sample == 0.05


@pytest.mark.parametrize("text", ["", "~", "agent:\nlisten:\nservices:\n"])
def test_omitted_settings_use_defaults(text: str) -> None:
    assert parse(text, {}) == parse("{}", {})


def test_the_environment_overrides_the_file() -> None:
    settings = parse(
        THE_EXAMPLE,
        {
            "PILOTFISH_AGENT_ID": "7",
            "PILOTFISH_AGENT_ZONE": "b",
            "PILOTFISH_LISTEN_EGRESS": "[::1]:1",
            "PILOTFISH_LOG_LEVEL": "debug",
            "PILOTFISH_CONFIG": "/etc/pilotfish.yaml",
            "HOME": "/",
        },
    )
    assert (settings.agent.id, settings.agent.zone, settings.agent.region) == ("7", "b", "local")
    assert (settings.listen.egress, settings.listen.admin, settings.log.level) == ("[::1]:1", "127.0.0.1:15020", "debug")


def test_environment_sets_pod_listeners_and_application() -> None:
    environ = {
        "PILOTFISH_LISTEN_HEALTH": "0.0.0.0:15021, [::]:15021",
        "PILOTFISH_LISTEN_INGRESS": "0.0.0.0:15006",
        "PILOTFISH_APPLICATION_ENDPOINTS": "127.0.0.1:8080",
        "PILOTFISH_CACHE_SIZE": "128MiB",
    }
    settings = parse("{}", environ)
    assert settings.listen.health == ("0.0.0.0:15021", "[::]:15021")
    assert settings.application is not None
    assert settings.application.endpoints == ("127.0.0.1:8080",)
    assert settings.cache.size == 128 * 1024 * 1024


def test_empty_override_keeps_the_file_value() -> None:
    assert parse(THE_EXAMPLE, {"PILOTFISH_AGENT_ZONE": "", "PILOTFISH_LISTEN_EGRESS": ""}) == parse(THE_EXAMPLE, {})


def test_invalid_override_names_its_variable() -> None:
    found = told("", PILOTFISH_LOG_LEVEL="loud", PILOTFISH_LISTEN_EGRESS="nowhere")
    assert found["$PILOTFISH_LOG_LEVEL"] == "found 'loud', expected one of debug, info, warning, error"
    assert "from $PILOTFISH_LISTEN_EGRESS" in found["listen.egress"]


def test_kubernetes_service_variables_are_not_overrides() -> None:
    environ = {
        "PILOTFISH_SERVICE_HOST": "10.0.0.1",
        "PILOTFISH_PORT": "tcp://10.0.0.1:80",
        "PILOTFISH_SERVICE_PORT_HTTP": "80",
        "PILOTFISH_COORDINATOR_SERVICE_HOST": "10.0.0.1",
        "PILOTFISH_COORDINATOR_PORT_80_TCP_ADDR": "10.0.0.1",
    }
    assert parse("", environ) == parse("", {})


def test_no_service_of_any_name_sets_one_of_our_variables() -> None:
    """The kubelet derives each variable's name from a Service's name and one of these suffixes."""
    suffix = re.compile(r"_(SERVICE_HOST|SERVICE_PORT(_.+)?|PORT(_[0-9]+_.+)?)$")
    folders = ("agent", "sdk/pilotfish", "sdk/typescript/src", "charts/pilotfish/templates")
    files = [path for folder in folders for path in (ROOT / folder).rglob("*") if path.suffix in (".py", ".ts", ".yaml", ".tpl")]
    ours = {name for path in files for name in re.findall(r"PILOTFISH_[A-Z0-9_]+", path.read_text(encoding="utf-8"))}
    assert {"PILOTFISH_API", "PILOTFISH_IDENTITY"} <= ours
    assert [name for name in {*ours, *OVERRIDES} if suffix.search(name)] == []


def test_files_that_cannot_be_read(tmp_path: Path) -> None:
    binary = tmp_path / "binary.yaml"
    binary.write_bytes(b"agent: {id: \xff}")
    large = tmp_path / "large.yaml"
    large.write_bytes(b"#" * (4 * 1024 * 1024 + 1))
    for path, words in (
        (tmp_path / "none.yaml", "cannot be read"),
        (tmp_path, "cannot be read"),
        (binary, "not UTF-8"),
        (large, "at most"),
    ):
        with pytest.raises(ConfigError, match=words):
            load(path, {})


def test_diff_names_changes_and_restart_requirements() -> None:
    old = parse(THE_EXAMPLE, {})
    new = parse(THE_EXAMPLE.replace("zone: a", "zone: b").replace("enabled: true", "enabled: false") + "log: { level: debug }\n", {})
    changed, refused = compare(old, new)
    assert set(changed) == {"agent.zone", "services.web", "log.level"}
    assert refused == ["agent.zone"]
    assert compare(old, old) == ([], [])


def test_secrets_are_not_shown() -> None:
    settings = parse(
        THE_EXAMPLE + "    request_headers: { set: { Authorization: Bearer s3cret, X-Api-Key: s3cret, X-Plain: shown } }\n"
        "    routes: [{ match: { headers: { Authorization: Bearer s3cret } }, request_headers: { add: { Cookie: s3cret } } }]\n"
        "plugins: [{ name: auth, config: { keys: [s3cret], nested: { api_token: s3cret, other: shown },"
        " api_keys: { keys: { ann: s3cret } } } }]\n"
        "tracing: { endpoint: 'http://ann:s3cret@127.0.0.1:4318' }\n",
        {},
    )
    shown = repr(redacted(settings))
    assert "s3cret" not in shown
    assert shown.count("shown") == 2


def test_header_errors_omit_values() -> None:
    for value in ("Bearer s3cret\\n", "s3cret€"):
        text = f'services: {{ web: {{ endpoints: ["a:1"], request_headers: {{ set: {{ Authorization: "{value}" }} }} }} }}'
        (problem,) = problems(text)
        assert problem.path == "services.web.request_headers.set.Authorization"
        assert "s3cret" not in str(problem)


def test_json_schema_agrees_with_the_agent() -> None:
    schema = json.loads((ROOT / "config" / "pilotfish.schema.json").read_text())
    validator = Draft202012Validator(schema)
    for path in sorted((ROOT / "config").glob("*.yaml")):
        validator.validate(yaml.safe_load(path.read_text()))
    validator.validate(yaml.safe_load(THE_EXAMPLE))
    for text in ("agnet: {}", "agent: { colour: red }", "http: { connections_max: 0 }", "timeouts: { head: soon }", "log: { level: loud }"):
        assert not validator.is_valid(yaml.safe_load(text)), text
        problems(text)
