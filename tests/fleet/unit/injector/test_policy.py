"""A pod's settings from the chart, its Namespace and its own annotations, and what is reported once it runs."""

import pytest
from msgspec.structs import replace

from agent.app.registry import SIDECAR_PORTS
from agent.app.settings import parse
from agent.core.identity.policy import rules_for
from agent.fleet.identity.callers import combined_authorization, injected_callers
from agent.fleet.injector.annotations import BadPod, Unprotected
from agent.fleet.injector.config import InjectorConfig, InjectorDiscovery, SidecarConfig
from agent.fleet.injector.findings import namespace_findings, pod_findings, running_pod
from agent.fleet.injector.pod import PASS_ALL, inject
from agent.fleet.injector.policy import Namespace, effective_settings, pod_callers
from tests.fleet.unit.injector.test_mtls import ISSUER, environment
from tests.fleet.unit.injector.test_pod import agent_of, injected, names, pod

MESH = InjectorConfig(
    defaults=SidecarConfig(mtls="permissive"),
    issuer=replace(ISSUER, url="https://injector:15444"),
    discovery=InjectorDiscovery(url="http://injector:15445"),
)
FLOOR = {"mtls": "strict", "allow-callers": "/ns/shop/*", "exclude-inbound-ports": "9000-9010", "enforce": "mtls, allow-callers"}


def ours(annotations):
    return {f"pilotfish.io/{name}": value for name, value in annotations.items()}


def shop(annotations=None, is_labelled=True):
    return Namespace("shop", {"pilotfish.io/inject": "enabled"} if is_labelled else {}, ours(annotations or {}))


def started(annotations=None, namespace=None, config=MESH):
    return inject(pod(annotations), config, ports=SIDECAR_PORTS, namespace=namespace or shop()).pod


def findings(given, namespace=None, config=MESH, agent_config=PASS_ALL):
    return {one.reason: one.message for one in pod_findings(running_pod(given), namespace or shop(), config, agent_config)}


def test_the_pod_overrides_its_namespace_which_overrides_the_chart():
    config = replace(MESH, defaults=SidecarConfig(mtls="permissive", log_level="error", cpu_limit="2"))
    settings = effective_settings(ours({"log-level": "debug"}), shop({"log-level": "warning", "mtls": "strict"}), config)
    assert (settings.log_level, settings.mtls, settings.cpu_limit) == ("debug", "strict", "2")


def test_a_namespaces_defaults_are_applied_but_not_copied_to_the_pod():
    namespace = shop({"allow-callers": "/ns/shop/*", "outbound-ports": "80", "config": "shared"})
    once = started(namespace=namespace)
    assert injected_callers(environment(once)).allow == ("/ns/shop/*",)
    assert once["spec"]["initContainers"][0]["command"][5:7] == ["--outbound-ports", "80"]
    assert "pilotfish.io/allow-callers" not in once["metadata"]["annotations"]
    assert inject(once, MESH, ports=SIDECAR_PORTS, namespace=namespace).pod == once


@pytest.mark.parametrize(
    "given",
    [
        pod({"mtls": "permissive"}),
        pod({"allow-callers": ""}),
        pod({"allow-callers": "/ns/shop/sa/web,/ns/*"}),
        pod({"allow-callers": "anonymous"}),
        pod({"exclude-inbound-ports": "9000-9011"}),
        pod({"redirect": "none", "inbound-port": "8080"}),
        pod({"inject": "false"}),
        pod(hostNetwork=True),
    ],
)
def test_a_pod_cannot_lower_a_floor(given):
    defaults = SidecarConfig(mtls="strict", allow_callers=("/ns/shop/*",), exclude_inbound_ports=("9000-9010",))
    for config, namespace in ((MESH, shop(FLOOR)), (replace(MESH, defaults=defaults, enforce=("mtls", "allow-callers")), shop())):
        with pytest.raises(Unprotected, match="enforce"):
            inject(given, config, namespace=namespace)
    inject(given, MESH, namespace=shop({**FLOOR, "enforce": ""}))


def test_a_pod_can_be_stricter_than_a_floor():
    stricter = {"allow-callers": "spiffe://cluster.local/ns/shop/sa/web", "exclude-inbound-ports": "9005", "config": "own"}
    once = started(stricter, shop(FLOOR))
    assert inject(once, MESH, ports=SIDECAR_PORTS, namespace=shop(FLOOR)).pod == once  # its excluded ports now include the agent's
    assert findings(once, shop(FLOOR)) == {}


@pytest.mark.parametrize(
    ("annotations", "words"),
    [
        ({"mtls": "disabled"}, "injector.enforce requires permissive mTLS"),
        ({"alow-callers": "/ns/shop/*"}, "did you mean pilotfish.io/allow-callers"),
        ({"allow-callers": "web"}, "expected a SPIFFE ID"),
        ({"enforce": "true"}, "expected mtls, allow-callers or both"),
        ({"enforce": "allow-callers"}, "no such list"),
        ({"image": "other"}, "allowedImages"),
    ],
)
def test_a_mistake_in_a_namespace_is_reported_and_refuses_its_pods(annotations, words):
    config = replace(MESH, enforce=("mtls",))
    (finding,) = namespace_findings(shop(annotations), config)
    assert finding.reason == "InvalidAnnotation" and words in finding.message
    with pytest.raises(BadPod, match=words):
        started(namespace=shop(annotations), config=config)


def test_annotations_of_an_unlabelled_namespace_are_reported():
    assert namespace_findings(shop(FLOOR), MESH) == namespace_findings(shop(is_labelled=False), MESH) == []
    (finding,) = namespace_findings(shop({"inject": "enabled"}, is_labelled=False), MESH)
    assert "Label it pilotfish.io/inject=enabled" in finding.message


@pytest.mark.parametrize(
    ("own", "inherited", "rules", "admitted"),
    [
        ({}, {}, "", "web api ops"),
        ({}, {"allow-callers": "/ns/shop/*"}, "", "web api"),
        ({}, {"allow-callers": "/ns/shop/*"}, "rules: [{callers: [/ns/shop/sa/web]}]", "web"),
        ({"allow-callers": "/ns/ops/*"}, {}, "rules: [{callers: [/ns/shop/sa/web]}]", "web ops"),
        ({}, FLOOR, "rules: [{callers: [/ns/shop/sa/web, /ns/ops/*]}]", "web"),
        ({}, FLOOR, "dry_run: true", "web api"),
        ({"allow-callers": "/*"}, FLOOR, "", "web api"),
        ({"allow-callers": "/ns/ops/*"}, FLOOR, "", ""),
    ],
)
def test_caller_lists_combine_with_a_config_maps_rules(own, inherited, rules, admitted):
    written = parse(f"identity: {{authorization: {{{rules}}}}}" if rules else "", environment(started())).identity.authorization
    policy = combined_authorization(written, pod_callers(ours({"config": "own", **own}), shop(inherited), MESH), "cluster.local")
    callers = {"web": "/ns/shop/sa/web", "api": "/ns/shop/sa/api", "ops": "/ns/ops/sa/tool"}
    found = [
        name for name, path in callers.items() if policy is None or rules_for(policy, "cluster.local", f"spiffe://cluster.local{path}", 80)
    ]
    assert found == admitted.split()
    assert policy is None or not policy.dry_run


@pytest.mark.parametrize("mode", ["proxy", "none"])
def test_an_inbound_port_is_redirected_in_every_mode(mode):
    spec = injected(pod({"mode": mode, "inbound-port": "8080"}, {"readinessProbe": {"httpGet": {"path": "/", "port": 8080}}}))
    command = spec["initContainers"][0]["command"]
    assert [command[command.index(option) + 1] for option in ("--outbound-ports", "--inbound-port")] == ["", "8080"]
    assert spec["containers"][0]["readinessProbe"]["httpGet"]["port"] == 15022
    assert "PILOTFISH_LISTEN_TRANSPARENT" not in names(agent_of(spec)["env"])


def test_an_inbound_port_without_a_redirect_needs_no_privilege():
    found = inject(pod({"redirect": "none", "inbound-port": "8080"}), InjectorConfig())
    assert names(found.pod["spec"]["initContainers"]) == ["pilotfish"]
    assert "requests to port 8080 bypass the agent" in found.warnings[0]


@pytest.mark.parametrize("given", [pod({"mtls": "strict", "inject": "false"}), pod({"config": "auth"}, hostNetwork=True)])
def test_a_pod_that_asks_for_protection_and_can_have_no_agent_is_refused(given):
    with pytest.raises(Unprotected, match="ask for protection"):
        inject(given, MESH)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"namespace": shop({"mtls": "strict"})}, "mtls is permissive, not strict"),
        ({"namespace": shop({"exclude-inbound-ports": "9090"})}, "exclude-inbound-ports is unset, not 9090"),
        ({"config": replace(MESH, image="pilotfish:2")}, "image is pilotfish, not pilotfish:2"),
        ({"agent_config": "{}"}, "configuration for agents is newer"),
    ],
)
def test_a_change_that_needs_a_restart_is_named(change, words):
    running = started({"config": "own"})
    assert findings(running) == {}
    assert words in findings(running, **change)["RestartNeeded"]


def test_a_new_caller_list_needs_a_restart_only_if_the_agent_cannot_follow_it():
    running, namespace = started(), shop({"allow-callers": "/ns/shop/*"})
    assert findings(running, namespace) == {}
    agent = agent_of(running["spec"])
    agent["env"] = [variable for variable in agent["env"] if variable["name"] != "POD_PILOTFISH_RECORD"]
    assert "from an earlier release" in findings(running, namespace)["RestartNeeded"]


@pytest.mark.parametrize(
    ("edit", "reason", "words"),
    [
        ({"cache-size": "128MiB"}, "RestartNeeded", "cache-size"),
        ({"exclude-inbound-ports": "8080"}, "RestartNeeded", "exclude-inbound-ports"),
        ({"inject": "false"}, "RestartNeeded", "inject is false"),
        ({"allow-caller": "/ns/shop/*"}, "InvalidAnnotation", "did you mean"),
        ({"ingress-policy": "timeouts.request=1s"}, "AnnotationIgnored", "without pilotfish.io/inbound-port"),
    ],
)
def test_an_edit_of_a_running_pod_is_reported(edit, reason, words):
    running = started()
    running["metadata"]["annotations"] |= ours(edit)
    assert words in findings(running)[reason]


@pytest.mark.parametrize(
    ("given", "namespace", "reasons"),
    [
        (pod(), shop(), ["SidecarMissing"]),
        (pod(), shop(is_labelled=False), []),
        (pod({"inject": "false"}), shop(), []),
        (pod({"inject": "false"}), shop(FLOOR), ["SidecarMissing"]),
        (pod({"inject": "false"}, {"command": ["pilotfish", "backup", "save"]}), shop(FLOOR), []),
        (pod(hostNetwork=True), shop(), []),
        ({**pod(), "status": {"phase": "Succeeded"}}, shop(), []),
        ({**pod(), "metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}, shop(), []),
        ({**pod(), "metadata": {"annotations": {"kubernetes.io/config.mirror": "a"}}}, shop(), []),
        (pod({"allow-callers": "/ns/shop/*"}), shop(is_labelled=False), ["SidecarMissing"]),
        (pod({"cache-size": "1GiB"}), shop(is_labelled=False), ["AnnotationIgnored"]),
    ],
)
def test_a_pod_without_an_agent_is_reported_if_it_expects_one(given, namespace, reasons):
    assert list(findings(given, namespace)) == reasons
