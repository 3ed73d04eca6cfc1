"""Replays a recording through the agents' predictors and the coordinator's evidence rule.

An action changes nothing in a recording, so the replay counts each replica that the rule would let the coordinator act on, before budgets.
"""

from dataclasses import dataclass
from enum import Enum
from typing import Final

from agent.fleet.coordinator.anomaly.observations import Failure, InsightsReport
from agent.fleet.coordinator.failure.budget import Replica
from agent.fleet.coordinator.failure.evidence import Evidence, missing_evidence
from agent.fleet.insights.predictions import Predictions
from agent.fleet.insights.sampler import Reading
from agent.fleet.insights.status import Signal
from loadtest.insights.memory.recording import LIMIT, STEP_S, RecordedReplica, Recording, Run

SOURCES: Final = ("kubernetes", "metrics_url", "cgroup")
INTERVAL_S: Final = 10
METRICS_SERVER_S: Final = 15
"""It takes a new sample this often."""


class Past(Enum):
    """What the coordinator knows about the workload when the recording begins."""

    NO_FAILURE = "No earlier failure"
    KILL_AND_SETTLED_SIBLINGS = "An earlier OOM kill, and the levels of the other replicas"
    KILL = "An earlier OOM kill, and no level"


@dataclass
class Outcome:
    """What happened during one run. Times are seconds since the recording began."""

    run: Run
    leaks: bool
    was_warned: bool = False
    warned_since: int | None = None
    """The start of the warning that still stood at the run's end."""
    acted_at: int | None = None


class _Agent:
    def __init__(self, number: int, recorded: RecordedReplica, source: str) -> None:
        self.outcomes = [Outcome(run, recorded.leaks) for run in recorded.runs]
        self.current: Outcome | None = None
        self._number = number
        self._source = source
        self._predictions = Predictions(INTERVAL_S)

    def sample(self, now: int) -> Replica | None:
        """None while no process runs."""
        outcome = next((one for one in self.outcomes if one.run.start_s <= now < one.run.end_s), None)
        if outcome is None:
            return None
        has_restarted = self.current is not None and self.current is not outcome
        self.current = outcome
        age_s, with_cache = now - outcome.run.start_s, frozenset[str]()
        if self._source == "kubernetes":
            age_s, with_cache = age_s - age_s % METRICS_SERVER_S, frozenset(["memory"])
        signal = Signal(outcome.run.samples[self._source][age_s // STEP_S], LIMIT)
        predictions = self._predictions.observe(now, Reading({"memory": signal}, {}, None, has_restarted, with_cache))
        outcome.was_warned |= bool(predictions)
        outcome.warned_since = (outcome.warned_since or now) if predictions else None
        report = InsightsReport(predictions=predictions, histories=self._predictions.histories)
        return Replica(str(self._number), self._number, available=True, insights=report)


def _sibling_levels(recording: Recording, source: str) -> list[float | None]:
    """For each replica, the highest level at which another one has settled by the end of the recording."""
    end_s = max(run.end_s for replica in recording.replicas for run in replica.runs)
    levels: dict[int, float] = {}
    for number, recorded in enumerate(recording.replicas):
        agent = _Agent(number, recorded, source)
        last = [replica for now in range(0, end_s, INTERVAL_S) if (replica := agent.sample(now)) is not None][-1]
        if (settled := last.insights.histories["memory"].settled) is not None:
            levels[number] = settled
    numbers = range(len(recording.replicas))
    return [max((level for other, level in levels.items() if other != number), default=None) for number in numbers]


def replay(recording: Recording, source: str, past: Past = Past.NO_FAILURE) -> list[Outcome]:
    agents = [_Agent(number, recorded, source) for number, recorded in enumerate(recording.replicas)]
    outcomes = [outcome for agent in agents for outcome in agent.outcomes]
    is_on_kubernetes = source != "cgroup"  # elsewhere nothing reports an OOM kill, and the agent infers it
    kills = [Failure(one.run.end_s, LIMIT) for one in outcomes if one.run.oom_killed and is_on_kubernetes]
    evidence = Evidence(failure=None if past is Past.NO_FAILURE else Failure(1, LIMIT))
    known_levels = _sibling_levels(recording, source) if past is Past.KILL_AND_SETTLED_SIBLINGS else [None] * len(agents)
    for now in range(0, max(one.run.end_s for one in outcomes), INTERVAL_S):
        replicas = [replica for agent in agents if (replica := agent.sample(now)) is not None]
        for kill in kills:
            evidence = evidence.with_failure(kill if kill.at <= now else None)
        for replica in replicas:
            history = replica.insights.histories["memory"]
            evidence = evidence.with_failure(history.failure).with_level(history.settled)
        for replica in replicas:
            outcome, known = agents[replica.instance].current, evidence.with_level(known_levels[replica.instance])
            assert outcome is not None
            if any(not missing_evidence(one, replica, replicas, known, (), now) for one in replica.insights.predictions):
                outcome.acted_at = outcome.acted_at or now
    return outcomes
