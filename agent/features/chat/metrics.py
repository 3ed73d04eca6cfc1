"""The metrics of an owner's turns."""

from typing import TYPE_CHECKING

from agent.framework.metrics import MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.roleplay.chat.admission import Admission

METRICS: MetricDefinitions = {}
ADMISSION: MetricSource[Admission] = MetricSource(METRICS)

ADMISSION.counter(
    "pilotfish_chat_shed_turns",
    "Turns at this owner while it was overloaded, by the last work that was shed: background, recall or storage",
    lambda admission: admission.shed_turns,
    by="work",
)
