"""What the injector and the agent's configuration do together under mTLS."""

import json

import pytest

from agent.app.registry import FEATURES, SIDECAR_PORTS
from agent.app.settings import ConfigError, parse
from agent.cli.commands.injector import read_agent_config
from agent.fleet.injector.config import InjectorConfig, IssuerConfig, SidecarConfig
from agent.fleet.injector.pod import inject
from agent.fleet.injector.review import answer
from agent.fleet.ports import in_ranges
from agent.framework.exposure import exposures
from tests.fleet.unit.injector.test_pod import agent_of, pod

ISSUER = IssuerConfig(url="https://issuer", secret="a/b", trust_bundle="PEM")
STRICT = InjectorConfig(defaults=SidecarConfig(mtls="strict"), issuer=ISSUER)
REPLICA = {"cluster": {"plaintext": True}, "documents": {"data": "/var/lib/pilotfish/documents"}}


def environment(injected):
    return {one["name"]: one.get("value", "") for one in agent_of(injected["spec"])["env"]}


def test_documents_replicate_on_a_port_that_is_not_intercepted():
    injected = inject(pod({"config": "own"}), STRICT, ports=SIDECAR_PORTS).pod
    settings = parse(json.dumps(REPLICA), environment(injected))
    (excluded,) = [word for word in injected["spec"]["initContainers"][0]["command"] if word.startswith("--exclude-inbound-ports=")]
    assert settings.documents.bind == "0.0.0.0:7951"
    assert in_ranges(7951, excluded.partition("=")[2].split(","))
    assert list(exposures(settings, FEATURES, environment(injected))) == []


@pytest.mark.parametrize(("excluded", "warned"), [("", ["documents.bind"]), ("8000", [])])
def test_an_intercepted_peer_port_is_reported(excluded, warned):
    injected = inject(pod({"config": "own", "exclude-inbound-ports": excluded}), STRICT, ports=SIDECAR_PORTS).pod
    settings = parse(json.dumps({**REPLICA, "documents": {"data": "/d", "bind": "0.0.0.0:8000"}}), environment(injected))
    assert [path for path, _ in exposures(settings, FEATURES, environment(injected))] == warned


def test_a_secret_supplies_variables(tmp_path):
    environ = environment(inject(pod({"secret": "game"}), InjectorConfig()).pod)
    assert environ["POD_PILOTFISH_SECRETS"] == "/etc/pilotfish-secret"
    (tmp_path / "ROOM_SECRET").write_text("s" * 32 + "\n")
    text = json.dumps({"documents": {"data": "/d"}, "rooms": {"browser": {"secrets": ["${ROOM_SECRET}"]}}})
    assert parse(text, {"POD_PILOTFISH_SECRETS": str(tmp_path)}).rooms.browser.secrets == ("s" * 32,)


def test_the_injector_leaves_secret_values_to_the_agent(tmp_path):
    text = "documents: {data: /d}\nrooms: {browser: {secrets: ['${ROOM_SECRET}']}}\n"
    (tmp_path / "agent.yaml").write_text(text)
    assert read_agent_config(InjectorConfig(defaults=SidecarConfig(secret="keys")), "agent.yaml", tmp_path) == text
    with pytest.raises(ConfigError, match="ROOM_SECRET"):
        read_agent_config(InjectorConfig(), "agent.yaml", tmp_path)


@pytest.mark.parametrize(
    ("given", "allowed"),
    [
        (pod({"mtls": "strict", "cache-size": "bad"}), False),
        (pod({"mtls": "strcit"}), False),
        (pod({"mtls": "permissive", "allow-callers": "/ns/a/*"}, hostNetwork=True), False),
        (pod({"mtls": "permissive", "cache-size": "bad"}), True),
    ],
)
def test_a_pod_that_restricts_its_callers_never_runs_without_an_agent(given, allowed):
    request = {"uid": "1", "operation": "CREATE", "kind": {"kind": "Pod"}, "object": given}
    review = {"apiVersion": "admission.k8s.io/v1", "request": request}
    reply, _ = answer(review, lambda one, _: inject(one, InjectorConfig(issuer=ISSUER)), refuses=False)
    assert reply["response"]["allowed"] is allowed


def test_prometheus_annotations_point_at_the_agent():
    given = pod()
    given["metadata"]["annotations"] = {"prometheus.io/scrape": "true", "prometheus.io/port": "9090", "prometheus.io/path": "/stats"}
    once = inject(given, STRICT).pod
    annotations = once["metadata"]["annotations"]
    assert (annotations["prometheus.io/port"], annotations["prometheus.io/path"]) == ("15022", "/.pilotfish/metrics")
    assert json.loads(agent_of(once["spec"])["command"][-1])["metrics"] == "9090/stats"
    assert inject(once, STRICT).pod == once
    assert inject(given, InjectorConfig()).pod["metadata"]["annotations"]["prometheus.io/port"] == "9090"
