"""Reads the report sections that incidents and recovery rest on."""

import msgspec

from agent.coordinator.anomaly.observations import InsightsReport, Observation
from agent.coordinator.failure.budget import RetirementReport
from agent.coordinator.record import AgentRecord
from agent.coordinator.workloads.replica import service_of
from agent.core.control.sections import ServiceReport


def insights_of(record: AgentRecord) -> InsightsReport:
    try:
        return msgspec.convert(record.sections.get("insights", {}), InsightsReport)
    except msgspec.ValidationError:
        return InsightsReport()


def retirement_of(record: AgentRecord) -> RetirementReport:
    try:
        return msgspec.convert(record.sections.get("retirement", {}), RetirementReport)
    except msgspec.ValidationError:
        return RetirementReport()


def observation_of(record: AgentRecord) -> Observation:
    calls = msgspec.convert(record.sections.get("services", {}), dict[str, ServiceReport])
    return Observation(record.id, record.instance, service_of(record), calls, insights_of(record))
