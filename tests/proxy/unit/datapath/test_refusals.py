"""What the agent reports to its pod's firewall rules."""

from types import SimpleNamespace

import pytest

from agent.core.refusal_reports import Report
from agent.proxy.tcp.refusals import Refusals

SERVICE = "10.96.0.7", 5432


@pytest.fixture
def sent(monkeypatch):
    reports = []
    monkeypatch.setattr(Refusals, "_send", lambda _, report, destination: reports.append((report, destination[1])))
    return reports


@pytest.fixture
def refusals(sent):
    refusals = Refusals()
    refusals.configure(checks_servers=True, reserved_ports=[6432, 7000])
    assert {port for report, port in sent if report is Report.CHECK_PORT} == {5432, 5433}
    sent.clear()
    return refusals


def test_a_service_is_exempt_only_while_it_has_several_endpoints(refusals, sent):
    cluster = SimpleNamespace(name="db", endpoints=["a", "b"])
    refusals.follow_service(SERVICE, cluster)
    refusals.report_hangup(SERVICE)
    refusals.refresh({"db": cluster})
    assert sent == [(Report.BALANCED, 5432)]
    cluster.endpoints.pop()
    refusals.refresh({"db": cluster})
    refusals.report_hangup(SERVICE)
    assert sent[1:] == [(Report.NOT_BALANCED, 5432), (Report.DOWN, 5432)]


def test_a_forgotten_service_loses_its_exemption(refusals, sent):
    refusals.follow_service(SERVICE, SimpleNamespace(name="db", endpoints=["a", "b"]))
    refusals.refresh({})
    assert sent == [(Report.BALANCED, 5432), (Report.NOT_BALANCED, 5432)]


def test_reserved_and_privileged_ports_are_never_learned(refusals, sent):
    for port in (443, 7000, 6432, 26257, 26257):
        refusals.add_postgres_port(port)
    refusals.report_hangup(("10.0.0.1", 7000))
    assert sent == [(Report.CHECK_PORT, 26257)]
