"""The detector, incidents and fleet-wide advice."""

import pickle
from random import Random

import pytest

from agent.fleet.control.core.sections import ServiceReport
from agent.fleet.coordinator.anomaly.detector import Detector, alarms
from agent.fleet.coordinator.anomaly.incidents import Analyzer, Change
from agent.fleet.coordinator.anomaly.monitor import Monitor
from agent.fleet.coordinator.anomaly.observations import InsightsReport, Observation, Sizing
from agent.fleet.coordinator.anomaly.view import advise
from tests.harness.call_graph import Fleet


def office_hours(days, closed=-1):
    random = Random(1)
    return [(1800.0 * i, random.random() + 50 * (18 <= i % 48 < 34 and i // 48 != closed)) for i in range(48 * days)]


def test_a_missing_daily_peak_is_anomalous():
    assert not list(alarms(office_hours(12)))
    assert [(alarm.time / 1800, alarm.kind) for alarm in alarms(office_hours(12, closed=9))] == [(9 * 48 + 18, "seasonal")]


def test_a_small_alarm_does_not_hide_a_large_one():
    points = [(float(i), {500: 1.1, 520: 30.0}.get(i, i % 2)) for i in range(600)]
    assert [alarm.time for alarm in alarms(points)] == [500, 520]


def test_a_frozen_series_is_anomalous():
    random = Random(1)
    found = [alarm for alarm in alarms((float(i), random.random() if i < 900 else 0.5) for i in range(930)) if alarm.time >= 900]
    assert found[0].kind == "volatility"


def test_old_spikes_do_not_hide_a_small_lasting_shift():
    random = Random(1)
    points = ((float(i), random.gauss(46 if i >= 1_000 else 50, 2) + 200 * (i % 200 == 100)) for i in range(1_050))
    assert [alarm.kind for alarm in alarms(points) if alarm.time >= 1_000] == ["level"]


def test_errors_at_start_up_do_not_hide_an_outage():
    monitor = Monitor("db", "errors")
    assert [at for at in range(110) if monitor.observe(at, float(at < 15 or at >= 100))] == [102]


def test_a_repeated_fault_is_detected_each_time():
    faults = [48 * day + 5 for day in (9, 14, 19)]
    points = [(at, value + 30 * (index in faults)) for index, (at, value) in enumerate(office_hours(21))]
    assert [alarm.time / 1800 for alarm in alarms(points)] == faults


def confirmations(factor, steps, noise=0.1, seed=1):
    random, monitor = Random(seed), Monitor("api", "latency")
    return [step for step in range(steps) if monitor.observe(10.0 * step, 0.2 * factor(step) * random.lognormvariate(0, noise))]


@pytest.mark.parametrize(("healthy", "ramp"), [(60, 360), (1_500, 360), (1_500, 2_160)])
def test_a_gradual_slowdown_is_a_symptom(healthy, ramp):
    first, *_ = confirmations(lambda step: 1 + 4 * max(step - healthy, 0) / ramp, healthy + ramp)
    assert healthy < first < healthy + 0.4 * ramp


@pytest.mark.parametrize("spike", [range(5, 25), range(200, 202)])
def test_an_earlier_spike_does_not_delay_a_symptom(spike):
    assert confirmations(lambda step: 100 if step in spike else 3 if step >= 300 else 1, 330) == [302]


@pytest.mark.parametrize("noise", [0.1, 1.0])
def test_noise_is_no_symptom(noise):
    assert confirmations(lambda step: 1, 3_000, noise) == []


def test_a_starved_host_opens_one_incident():
    analyzer, names = Analyzer(), [f"s{number}" for number in range(10)]
    durations = dict.fromkeys(names, 0.0)
    for step in range(1, 100):
        observations = []
        for number, name in enumerate(names):
            durations[name] += 2 + 20 * (number < 8 and step > 70 + number)
            calls = {"application": ServiceReport(requests_per_s=10, requests=100 * step, duration_s=durations[name])}
            observations.append(Observation(name, 1, name, calls, InsightsReport(host="node-1" if number < 8 else "node-2")))
        analyzer.step(10.0 * step, observations)
    (incident,) = analyzer.incidents
    assert sorted(symptom.service for symptom in incident.symptoms) == names[:8]
    assert (incident.causes[0].service, incident.causes[0].kind) == ("host node-1", "shared")


def test_memory_is_bounded():
    detector, sizes = Detector(), []
    for index, point in enumerate(office_hours(260)):
        detector.learn(*point)
        if index in (8_100, 12_000):
            sizes.append(len(pickle.dumps(detector)))
    assert sizes[1] < 1.02 * sizes[0] < 450_000


def test_related_symptoms_form_one_incident():
    fleet = Fleet()
    fleet.analyzer.changes += [Change(590, "api", "rollout"), Change(590, "mail", "unrelated"), Change(-9_000, "api", "old")]
    assert fleet.run(5, "web", "api", "mail") == [("api", ["api", "web"]), ("mail", ["mail"])]
    assert [change.description for change in fleet.analyzer.open[0].changes] == ["rollout"]


def test_an_incident_resolves_and_is_detected_again():
    fleet = Fleet()
    for _ in range(2):
        assert fleet.run(150, "web", "api", "db") == [("db", ["api", "db", "web"])]
        assert fleet.run(10) == []


def test_a_blip_is_no_incident_and_a_lasting_change_becomes_normal():
    fleet = Fleet()
    assert fleet.run(2, "db") == fleet.run(5) == fleet.run(500, "db") == []
    assert len(fleet.analyzer.incidents) == 1


def test_discovered_names_join_the_map():
    analyzer, report = Analyzer(), ServiceReport(requests=1, requests_per_s=1)
    calls = {"web": "api.shop:80", "api": "db.shop:80"}
    analyzer.step(0, [Observation(f"{name}-1.shop", 1, name, {callee: report}, InsightsReport()) for name, callee in calls.items()])
    assert analyzer.edges.keys() == {("web", "api"), ("api", "db.shop:80")}


def replicas(*reports):
    return [Observation(str(index), 1, "api", {}, report) for index, report in enumerate(reports)]


def test_the_busiest_replica_sizes_the_request():
    small, medium, full = (InsightsReport(sizing={"cpu": Sizing(2.0, peak, 86_400)}) for peak in (0.1, 0.5, 1.9))
    assert [one.apply for one in advise(replicas(small, medium))] == ["resources:\n  requests:\n    cpu: 650m\n"]
    assert advise(replicas(small, full)) == []


def test_a_saturated_service_needs_replicas():
    assert [one.apply for one in advise(replicas(*[InsightsReport(utilization=0.95)] * 3))] == ["kubectl scale deployment api --replicas=5"]


def test_a_late_symptom_adds_to_the_causes():
    fleet = Fleet()
    fleet.run(20, "web", "api", "db")
    fleet.run(20, "web", "api", "db", failing=["web"])
    [incident] = fleet.analyzer.open
    assert "errors" in {symptom.metric for symptom in incident.symptoms}
    assert incident.causes[0].service == "db" and "web" in {cause.service for cause in incident.causes}
