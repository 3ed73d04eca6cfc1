"""A mistake in a Service's annotations is refused. If it gets in, it changes nothing, and is reported until it is corrected."""

import asyncio
from unittest.mock import Mock

import msgspec
import pytest

from agent.fleet.injector.discovery import status
from agent.fleet.injector.discovery.catalog import Catalog
from agent.fleet.injector.discovery.objects import Service
from agent.fleet.injector.review import answer_service
from agent.fleet.kubernetes.client import Kubernetes
from tests.harness.kubernetes.discovery import Caller, Cluster, run_injector
from tests.harness.kubernetes.watch_api import WatchApi
from tests.harness.wait import wait_until

WORKING = {"timeout": "1s", "cache": "true", "retries": "3"}
MISTAKES = [
    ({"retrys": "2"}, "did you mean pilotfish.io/retries?"),
    ({"timeout": "5000"}, "expected a unit: 5000ms or 5000s"),
    ({"policy": "timeouts.idle=30000"}, "expected a unit: 30000ms"),
    ({"timeout": "soon"}, "annotation pilotfish.io/timeout: found"),
    ({"discovery": "fasle"}, "expected true or false"),
    ({"allow-callers": "/ns/shop/*"}, "move it to the pod template or the Namespace"),
    ({"policy": "cache.key_header=X-Tenant"}, "expected a field among"),
]


def manifest(annotations, **spec):
    metadata = {"namespace": "shop", "name": "api", "annotations": {f"pilotfish.io/{name}": text for name, text in annotations.items()}}
    return {"metadata": metadata, "spec": {"clusterIPs": ["10.96.0.5"], "ports": [{"port": 80}], **spec}}


def admission(new, old=None):
    request = {"uid": "1", "namespace": "shop", "object": new, "oldObject": old}
    return answer_service({"apiVersion": "admission.k8s.io/v1", "request": request})["response"]


@pytest.mark.parametrize(("mistake", "message"), MISTAKES)
def test_a_mistake_is_refused_and_otherwise_leaves_the_policy(mistake, message):
    working, mistaken = manifest(WORKING), manifest(WORKING | mistake)
    assert message in admission(mistaken, working)["status"]["message"]
    catalog, old, new = Catalog("", Mock()), msgspec.convert(working, Service), msgspec.convert(mistaken, Service)
    catalog.update_service(None, old)
    before, _ = catalog.resolve("shop", "api", 80)
    catalog.update_service(old, new)
    assert catalog.resolve("shop", "api", 80)[0] == before
    assert before.services["api.shop:80"].config["timeouts"] == {"request": 1.0}


@pytest.mark.parametrize(
    "spec", [{"clusterIP": "None", "clusterIPs": []}, {"type": "ExternalName"}, {"ports": [{"port": 5432, "appProtocol": "postgresql"}]}]
)
def test_a_policy_that_can_have_no_effect_is_refused(spec):
    assert "pilotfish.io/timeout has no effect" in admission(manifest(WORKING, **spec))["status"]["message"]
    assert admission(manifest({"scaling": "max_replicas=3"}, **spec))["allowed"]


def test_valid_annotations_and_edits_beside_an_older_mistake_are_admitted():
    assert admission(manifest({**WORKING, "timeout": "30", "canary": "not-yet-created"}, clusterIPs=[])) == {"uid": "1", "allowed": True}
    response = admission(manifest({"retrys": "2"}, ports=[{"port": 81}]), manifest({"retrys": "2"}))
    assert response["allowed"] and "did you mean" in response["warnings"][0]


def test_a_timeout_without_a_unit_stays_in_force_through_an_upgrade():
    catalog, service = Catalog("", Mock()), msgspec.convert(manifest({"timeout": "3600"}), Service)
    catalog.update_service(None, service, None)
    assert catalog.resolve("shop", "api", 80)[0].services["api.shop:80"].config["timeouts"] == {"request": 3600.0}
    assert "expected a unit" in catalog.problems(service)[0]


def test_the_working_policy_outlasts_a_restart_of_the_injector(tmp_path_factory):
    with Cluster() as cluster:
        cluster.put("namespaces", "shop", {"namespace": "", "uid": "shop"})
        cluster.service("api", "a", WORKING)
        with run_injector(tmp_path_factory.mktemp("first"), cluster):
            wait_until(lambda: cluster.objects["configmaps"], "the record")
        cluster.service("api", annotations={**WORKING, "timeout": "2s", "retrys": "2"})
        with run_injector(tmp_path_factory.mktemp("second"), cluster) as injector, Caller(cluster, injector) as agent:
            assert agent.setting("api", "timeouts.request") == 1
            cluster.service("api", annotations={**WORKING, "timeout": "2s"})
            wait_until(lambda: agent.setting("api", "timeouts.request") == 2, "the corrected policy")


def test_events_are_renewed_while_their_cause_lasts(monkeypatch):
    monkeypatch.setattr(status, "RENEW_S", 0)
    catalog, mistaken = Catalog("", Mock()), msgspec.convert(manifest({"retrys": "2"}), Service)
    corrected = msgspec.convert(manifest(WORKING), Service)

    async def versions_after_flushes(cluster):
        api, versions, old = Kubernetes(cluster.url, "/dev/null", ""), [], None
        writer = status.StatusWriter(api, catalog, Mock())
        for service in (mistaken, mistaken, corrected):
            catalog.update_service(old, old := service)
            await writer.flush([service], [])
            versions += [event["metadata"]["resourceVersion"] for event in cluster.objects["events"].values()]
        await api.close()
        return versions

    with WatchApi() as cluster:
        assert asyncio.run(versions_after_flushes(cluster)) == ["1", "2", "2"]
