"""Admission warns about valid pods that will not work as their authors expect."""

import pytest

from agent.fleet.injector.cluster_domain import cluster_domain
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.pod import inject
from tests.fleet.unit.injector.test_mtls import STRICT
from tests.fleet.unit.injector.test_pod import pod

INIT = [{"name": "migrate", "image": "shop:1"}]
SERVERS = {"nameservers": ["10.96.0.10"]}


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (pod(dnsPolicy="None", dnsConfig=SERVERS), f"add {cluster_domain()} to dnsConfig.searches"),
        (pod(dnsPolicy="Default"), "use dnsPolicy ClusterFirst"),
        (pod({"sidecar": "classic"}, initContainers=INIT), "init containers run before a classic sidecar"),
    ],
)
def test_a_pod_is_warned_only_under_mtls_or_discovery(given, words):
    (warning,) = inject(given, STRICT).warnings
    assert words in warning
    assert inject(given, InjectorConfig()).warnings == ()


def test_an_overridden_mode_is_named():
    (warning,) = inject(pod({"mode": "proxy"}), STRICT).warnings
    assert "the mode is transparent, not proxy" in warning


@pytest.mark.parametrize(
    "given",
    [
        pod(dnsPolicy="None", dnsConfig={**SERVERS, "searches": [f"{cluster_domain()}."]}),
        pod(initContainers=INIT),
        pod({"sidecar": "classic", "mode": "transparent"}),
    ],
)
def test_a_working_pod_is_not_warned(given):
    assert inject(given, STRICT).warnings == ()
