"""Decoding an agent's report."""

from msgspec import Struct

from agent.fleet.control.core.sections import ServiceReport, State
from agent.fleet.coordinator.report import Section, decode


class Queue(Struct):
    length: int


QUEUE = Section("queue", Queue)


def test_a_malformed_section_spoils_only_itself():
    raw = {"state": {"ready": False}, "services": {"web": {"requests": "many"}}, "queue": {"length": 3}, "samples.failure": 7}
    report = decode(raw, [QUEUE])
    assert (report.state, report.services, report.samples("failure")) == (State(ready=False), {}, None)
    assert report.get(QUEUE) == Queue(3)
    assert report.errors.keys() == {"services", "samples.failure"} and report.raw.keys() == {"state", "queue"}


def test_unknown_sections_and_fields_are_kept_as_json():
    raw = {"services": {"web": {"requests": 2, "colour": "red"}}, "weather": [1], "targets": None}
    report = decode(raw)
    assert (report.services, report.targets) == ({"web": ServiceReport(requests=2)}, None)
    assert (report.raw, report.errors) == (raw, {})


def test_a_section_that_the_agent_could_not_send_does_not_pass_for_its_defaults():
    report = decode({"state": {"fault": True}, "insights": {"too_large_bytes": 70_000}})
    assert (report.state, report.insights) == (None, None)
    assert report.errors.keys() == {"state", "insights"} and report.has_arrived
