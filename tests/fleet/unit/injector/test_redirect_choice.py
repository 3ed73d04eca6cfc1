"""`pilotfish.io/redirect`: pods with mTLS and no privileged container."""

import json

import pytest
from msgspec.structs import replace

from agent.app.settings import parse
from agent.fleet.injector.annotations import BadPod
from agent.fleet.injector.config import SidecarConfig
from agent.fleet.injector.constants import REDIRECT_RULES
from agent.fleet.injector.pod import inject
from agent.fleet.ports import in_ranges
from tests.fleet.unit.injector.test_mtls import STRICT, environment
from tests.fleet.unit.injector.test_pod import injected, names, pod

INIT = [{"name": "migrate", "image": "shop:1"}]
PROBED = {"readinessProbe": {"httpGet": {"path": "/", "port": 8080}}}


@pytest.mark.parametrize("redirect", ["node", "none"])
def test_no_container_is_privileged(redirect):
    for container in injected(pod({"redirect": redirect}), STRICT)["initContainers"]:
        assert container["securityContext"]["runAsNonRoot"]
        assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}


def test_the_pod_waits_for_the_rules_that_its_annotation_requests():
    result = inject(pod({"redirect": "node", "exclude-inbound-ports": "9090"}, initContainers=INIT), STRICT).pod
    gate = result["spec"]["initContainers"][0]
    assert gate["command"] == ["pilotfish", "pod", "await-redirect", result["metadata"]["annotations"][REDIRECT_RULES]]
    rules = json.loads(gate["command"][-1])
    assert (rules["all_inbound"], rules["exclude_inbound_ports"], rules["outbound_ports"]) == (True, ["9090"], ["1-65535"])


def test_init_containers_before_a_classic_sidecar_are_not_redirected():
    result = inject(pod({"redirect": "node", "sidecar": "classic", "redirect-rules": "{}"}, initContainers=INIT), STRICT).pod
    assert names(result["spec"]["initContainers"]) == ["migrate", "pilotfish-redirect"]
    assert REDIRECT_RULES not in result["metadata"]["annotations"]


def test_without_a_redirect_a_pod_keeps_its_mode_and_reaches_sql_on_loopback():
    result = inject(pod({"redirect": "none"}, PROBED), replace(STRICT, sql_router="sql.svc:5432")).pod
    (application,) = result["spec"]["containers"]
    assert "HTTP_PROXY" in names(application["env"])
    assert application["readinessProbe"] == PROBED["readinessProbe"]
    settings = parse("egress: {unmatched: pass}", environment(result))
    assert settings.identity.issuer is not None
    assert settings.listen.tcp == {"pilotfish-sql": "127.0.0.1:15432"}
    assert settings.services["pilotfish-sql"].endpoints == ("sql.svc:5432",)


def test_without_a_redirect_callers_use_mtls_only_for_the_agents_port():
    result = inject(pod({"redirect": "none", "inbound-port": "8080"}), STRICT)
    excluded = result.pod["metadata"]["annotations"]["pilotfish.io/exclude-inbound-ports"].split(",")
    assert [port for port in (80, 8080, 15005, 15006, 15007) if not in_ranges(port, excluded)] == [15006]
    (warning,) = result.warnings
    assert "accept any caller without mTLS" in warning


@pytest.mark.parametrize("annotations", [{"mode": "transparent"}, {"allow-callers": "/ns/shop/*"}])
def test_a_setting_that_needs_a_redirect_is_refused_without_one(annotations):
    with pytest.raises(BadPod, match="redirect"):
        inject(pod({"redirect": "none", **annotations}), STRICT)


@pytest.mark.parametrize(("default", "words"), [({"mode": "none"}, "not none"), ({"outbound_ports": ("443",)}, "every outbound port")])
def test_an_overridden_default_is_named(default, words):
    (warning,) = inject(pod(), replace(STRICT, defaults=SidecarConfig(mtls="strict", **default))).warnings
    assert words in warning
