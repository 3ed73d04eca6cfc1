"""The external metrics API accepts the API server under the names that its cluster publishes."""

import asyncio
import base64
import datetime
from unittest.mock import AsyncMock

import pytest
import yaml

from agent.fleet.coordinator.scaling.config import ExternalMetrics, ScalingTls
from agent.fleet.coordinator.scaling.external import allowed_names
from agent.fleet.injector.renewal import API_SERVICES, renew
from tests.harness.kubernetes.chart import rendered


def names(file, configured=("front-proxy-client",)):
    tls = ScalingTls(certificate="c", key="k", authorities="a", names=configured)
    return asyncio.run(allowed_names(ExternalMetrics(tls=tls, names_file=str(file))))


def secret_from_the_job(authentication):
    cluster = AsyncMock()
    config_map = {"data": {"requestheader-client-ca-file": "PEM", **authentication}}
    cluster.ask.side_effect = lambda method, path, *body: config_map if "/configmaps/" in path else {}
    asyncio.run(renew(cluster, "pilotfish", "tls", "metrics", ["localhost"], datetime.datetime.now(datetime.UTC), API_SERVICES))
    return cluster.ask.call_args.args[2]["data"]


@pytest.mark.parametrize(("published", "expected"), [('["system:auth-proxy"]', ("system:auth-proxy",)), ("[]", ()), ("null", ()), ("", ())])
def test_the_job_hands_over_the_clusters_names(tmp_path, published, expected):
    secret = secret_from_the_job({"requestheader-allowed-names": published})
    (tmp_path / "names").write_bytes(base64.b64decode(secret["client-names.json"]))
    assert names(tmp_path / "names") == expected


def test_an_unreadable_file_never_allows_every_name(tmp_path):
    assert names(tmp_path / "absent") == ("front-proxy-client",)
    with pytest.raises(OSError, match="names_file"):
        names(tmp_path / "absent", configured=())


@pytest.mark.parametrize(
    ("values", "file"),
    [({}, "/etc/pilotfish/metrics-tls/client-names.json"), ({"clientNames": ["aggregator"]}, None), ({"secretName": "mine"}, None)],
)
def test_the_chart_uses_them_unless_the_operator_decides(values, file):
    objects = rendered({"coordinator": {"enabled": True, "scaling": {"externalMetrics": {"enabled": True, **values}}}})
    (text,) = (one["data"]["coordinator.yaml"] for one in objects if "coordinator.yaml" in one.get("data", ()))
    assert yaml.safe_load(text)["coordinator"]["scaling"]["external_metrics"].get("names_file") == file
