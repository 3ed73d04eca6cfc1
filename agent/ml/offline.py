"""Runs a model's lifecycle in the calling process, for simulations."""

from agent.core.models.lifecycle import Lifecycle
from agent.core.models.spec import Model, TrainingJob
from agent.ml.trainer import train


def advance(lifecycle: Lifecycle, now: float) -> None:
    """Review the versions and train a new one if it is due, as the coordinator does. `now` is on the samples' clock."""
    lifecycle.review()
    if lifecycle.wants_training():
        forest = train(TrainingJob(lifecycle.spec, list(lifecycle.samples)))
        lifecycle.propose(Model(lifecycle.version + 1, now, len(lifecycle.samples), lifecycle.spec.features, forest))
