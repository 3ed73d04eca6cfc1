"""Simulated reports from a small call graph, fed to an incident analyzer."""

from random import Random

from agent.fleet.control.core.sections import ServiceReport
from agent.fleet.coordinator.anomaly.incidents import Analyzer
from agent.fleet.coordinator.anomaly.observations import InsightsReport, Observation


class Fleet:
    """edge calls web, web calls api, and api calls db. Unrelated to them, cron calls mail."""

    def __init__(self):
        self.analyzer, self.random, self.steps = Analyzer(), Random(1), 0
        self.durations = dict.fromkeys((("edge", "web"), ("web", "api"), ("api", "db"), ("cron", "mail")), 0.0)
        self.errors = dict.fromkeys(self.durations, 0)
        self.run(60)

    def run(self, steps, *slow, failing=()):
        for _ in range(steps):
            self.steps += 1
            observations = []
            for caller, callee in self.durations:
                self.durations[caller, callee] += self.random.uniform(2, 2.4) + 30 * (callee in slow)
                self.errors[caller, callee] += 20 * (callee in failing)
                totals = {"duration_s": self.durations[caller, callee], "errors": self.errors[caller, callee]}
                report = ServiceReport(requests_per_s=10, requests=100 * self.steps, **totals)
                observations.append(Observation(f"{caller}-1", 1, caller, {callee: report}, InsightsReport()))
            self.analyzer.step(10.0 * self.steps, observations)
        return [(one.causes[0].service, sorted(symptom.service for symptom in one.symptoms)) for one in self.analyzer.open]
