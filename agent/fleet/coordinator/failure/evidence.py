"""Decides whether the fleet knows enough to act on a prediction.

A heap or cache that fills looks like a leak until it levels off, and page cache can stay at the limit for ever. So a trend alone never
takes a replica out of service. Either the workload has failed this way before, or the replica has far outgrown siblings that settled.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.fleet.coordinator.anomaly.observations import Failure, Prediction, SignalHistory
from agent.fleet.coordinator.failure.budget import HOUR_S, Recovery, Replica
from agent.fleet.coordinator.failure.tracker import has_failed

SETTLED_MARGIN: Final = 0.3
"""Under uneven load, healthy replicas settle within this share of the limit of each other."""
NEARLY_FULL: Final = 0.95
NEARLY_FULL_MARGIN: Final = 0.03
"""Applies above `NEARLY_FULL`, or a leak in a workload that settles high would never be acted on."""
OUTGROWN_MARGIN: Final = 0.35
"""Without a known failure, a replica must exceed all its siblings by this share of the limit."""
SAME_LIMIT: Final = 1.05
"""A failure says nothing about a limit that is more than this many times as high. Limits such as available memory vary a little."""
UNCONFIRMED_PAUSE_S: Final = 24 * HOUR_S
"""A restart hides whether its prediction was right. Without a known failure, predictions then run their course for this long."""
UNKNOWN: Final = SignalHistory(peak=1.0, includes_cache=True)
"""Stands for a signal that a replica does not report."""


class Evidence(Struct, frozen=True, kw_only=True):
    """What past and present replicas of a workload have shown about one signal."""

    settled: float | None = None
    """The highest share of the limit at which one has settled since the last failure."""
    failure: Failure | None = None
    """The latest."""
    disproved_at: float = 0.0
    """When a prediction that was acted on last proved false."""

    def with_failure(self, failure: Failure | None) -> Evidence:
        """A failure discards the levels, because one of them may have been a pause in a leak. Live replicas report theirs again."""
        if failure is None or (self.failure is not None and failure.at <= self.failure.at):
            return self
        return replace(self, failure=failure, settled=None)

    def with_level(self, level: float | None) -> Evidence:
        return self if level is None else replace(self, settled=max(level, self.settled or 0.0))

    def with_false_alarm(self, at: float) -> Evidence:
        return replace(self, disproved_at=max(at, self.disproved_at))


def missing_evidence(
    prediction: Prediction, candidate: Replica, replicas: Sequence[Replica], evidence: Evidence, history: Iterable[Recovery], now: float
) -> str:
    """Why the prediction is only a warning, or an empty string. `replicas` and `history` are those of the candidate's workload."""
    if has_failed(prediction):
        return ""
    signal, share, failure = prediction.signal, prediction.value / prediction.limit, evidence.failure
    if evidence.disproved_at > (failure.at if failure is not None else 0.0):
        return "an earlier prediction proved false, and no replica has failed since"
    margin = NEARLY_FULL_MARGIN if share > NEARLY_FULL else SETTLED_MARGIN
    if evidence.settled is not None and share <= evidence.settled + margin:
        return f"replicas have settled at {evidence.settled:.0%} of the limit"
    if failure is not None and failure.revision == candidate.revision and prediction.limit <= SAME_LIMIT * failure.limit:
        return ""
    if candidate.insights.histories.get(signal, UNKNOWN).includes_cache:
        return "no replica of this revision has been OOM-killed, and the usage may be page cache"
    siblings = [one.insights.histories.get(signal, UNKNOWN) for one in replicas if one.available and one.agent != candidate.agent]
    if all(one.settled is None for one in siblings):
        return "no replica has failed this way, and no other has settled yet"
    if share <= max(evidence.settled or 0.0, *(one.peak for one in siblings)) + OUTGROWN_MARGIN:
        return "no replica has failed this way, and others have used nearly as much"
    restarts = (one for one in history if one.restarted_at and one.signal == signal)
    if any(now - one.restarted_at < UNCONFIRMED_PAUSE_S for one in restarts):
        return "no replica has failed this way, and one was already replaced within the last day"
    return ""
