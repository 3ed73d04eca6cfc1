"""Authorization rules, the CA's rotation schedule, configuration and injection."""

import json

import pytest

from agent.app.registry import SIDECAR_PORTS
from agent.app.settings import ConfigError, parse
from agent.cli.doctor.causes import identity_problems
from agent.core.identity.config import AuthorizationRule
from agent.core.identity.policy import allows_request, identity_matches
from agent.fleet.identity.authority import advance
from agent.fleet.identity.callers import combined_authorization, injected_callers
from agent.fleet.injector.annotations import BadPod
from agent.fleet.injector.config import InjectorConfig, IssuerConfig, SidecarConfig
from agent.fleet.injector.pod import inject

FILES = "certificate: a, key: b, authorities: c"
NOW = 1_800_000_000


@pytest.mark.parametrize(
    ("pattern", "identity", "expected"),
    [
        ("/ns/shop/*", "spiffe://d/ns/shop/sa/web", True),
        ("spiffe://d/web", "spiffe://d/web", True),
        ("anonymous", "", True),
        ("/ns/shop/*", "spiffe://d/ns/shopping/sa/web", False),
        ("/web", "spiffe://d/web2", False),
        ("/*", "spiffe://d.other/web", False),
        ("/*", "", False),
    ],
)
def test_identity_patterns(pattern, identity, expected):
    assert identity_matches(pattern, identity, "d") is expected


def test_parent_segments_do_not_escape_a_prefix():
    rules = [AuthorizationRule(callers=("/*",), paths=("/public/*",))]
    escapes = ["../admin", "..", "%2e%2E/admin", "..;/admin", "..%2fadmin", "x%2f..%2f..", "x\\..\\..", "%252e%252e/admin"]
    ordinary = ["", "a.txt", ".well-known/x", "a%2Fb", "v1..v2"]
    assert [rest for rest in escapes + ordinary if allows_request(rules, "GET", "/public/" + rest)] == ordinary


def test_roots_are_trusted_before_and_after_they_sign():
    states = [advance(None, NOW, 0, 60, 10)]
    for second in range(1, 200):
        states.append(advance(states[-1], NOW + second, int(second > 35), 60, 10))
    signers = [state.signer(NOW + second) for second, state in enumerate(states)]
    for second, signer in enumerate(signers):
        assert all(signer in state.roots for state in states[max(second - 10, 0) : second + 11])
    assert len(set(signers)) > 5
    assert len(states[-1].roots) <= 2


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("identity: {}", "expected a PEM file"),
        (f"identity: {{{FILES}, authorization: {{rules: [{{callers: [web]}}]}}}}", "expected a SPIFFE ID"),
        (f"identity: {{{FILES}, authorization: {{rules: [{{callers: [/*], paths: [/a*]}}]}}}}", "/orders/"),
        ("services: {a: {endpoints: ['a:1'], identity: /web}}", "this agent has no certificate"),
        ("services: {a: {endpoints: ['https://a', 'http://b']}}", "https for all"),
        ("services: {a: {endpoints: ['https://a/v1']}}", "without a path"),
        ('services: {a: {endpoints: ["a:1"], tls: {host: "a\\r\\nX: y"}}}', "expected host"),
        ("listen: {tcp: {db: '127.0.0.1:1'}}", "the name of a service"),
    ],
)
def test_bad_configuration_is_explained(text, message):
    with pytest.raises(ConfigError, match=message):
        parse(text, {})


def test_injection_is_idempotent_and_merges_with_the_file():
    config = InjectorConfig(defaults=SidecarConfig(mtls="strict"), issuer=IssuerConfig(url="https://i", secret="a/b", trust_bundle="PEM"))
    app = {"name": "app", "livenessProbe": {"tcpSocket": {"port": 5432}}, "lifecycle": {"preStop": {"httpGet": {"port": 80}}}}
    pod = {"metadata": {"annotations": {"pilotfish.io/allow-callers": "/ns/ops/*"}}, "spec": {"containers": [app]}}
    once = inject(pod, config, "cluster: {}", ports=SIDECAR_PORTS).pod
    assert inject(once, config, "cluster: {}", ports=SIDECAR_PORTS).pod == once
    assert once["metadata"]["labels"]["pilotfish.io/mtls"] == "true"
    assert once["metadata"]["annotations"]["pilotfish.io/exclude-inbound-ports"] == "7946-7949,7951"
    agent = once["spec"]["initContainers"][1]
    paths = [probe["path"] for probe in json.loads(agent["command"][-1])["probes"]]
    assert paths == ["/.pilotfish/port/5432/.pilotfish/tcp", "/.pilotfish/port/80/"]
    environ = {one["name"]: one.get("value", "") for one in agent["env"]}
    identity = parse(f"identity: {{{FILES}, authorization: {{rules: [{{callers: [/web]}}]}}}}", environ).identity
    policy = combined_authorization(identity.authorization, injected_callers(environ), identity.trust_domain)
    assert (identity.issuer, [rule.callers for rule in policy.rules]) == (None, [("/web",), ("/ns/ops/*",)])
    with pytest.raises(BadPod, match="would not be enforced"):
        inject(pod, InjectorConfig())


def test_doctor_reports_renewal_failures_and_old_openssl():
    status = {"expires_in_s": 7200, "renewal_error": "refused", "post_quantum": False, "openssl": "OpenSSL 3.0.19"}
    renewal, exchange = identity_problems({"identity": status})
    assert renewal.grave
    assert "2.0 h" in renewal.what
    assert not exchange.grave
    assert "OpenSSL 3.0.19" in exchange.what
