"""Registers the balancing model with the coordinator's trainer."""

from agent.coordinator.part import Context, Part
from agent.core.models.lifecycle import Lifecycle
from agent.features.routing.model import BALANCING_MODEL


class BalancingPart(Part):
    name = "balancing"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        context.models[BALANCING_MODEL.name] = Lifecycle(BALANCING_MODEL)
