"""Model definitions, and the formats that agents, the coordinator and the trainer exchange."""

from math import isfinite
from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from agent.core.models.forest import Forest, problem_with

BATCH_MAX: Final = 64
TRAINER_UNAVAILABLE: Final = 3
"""The trainer's exit code when LightGBM is not installed."""


class Sample(Struct, frozen=True, array_like=True, gc=False):
    """One prediction problem whose outcome is known."""

    at: float
    """Unix time at which the features were observed."""
    features: tuple[float, ...]
    label: float
    rules: tuple[float, ...]
    """The prediction of each of `ModelSpec.rules`."""


class SampleBatch(Struct, frozen=True):
    """The report section `samples.NAME`. The sequence number lets the coordinator skip a batch that it has already read."""

    sequence: int
    features: tuple[str, ...]
    samples: Annotated[tuple[Sample, ...], Meta(max_length=BATCH_MAX)]


class Model(Struct, frozen=True):
    """One trained version."""

    version: int
    trained_at: float
    samples: int
    features: tuple[str, ...]
    forest: Forest
    format: int = 1


class ModelSpec(Struct, frozen=True, kw_only=True):
    """A prediction task and the simple rules that a model must beat."""

    name: str
    features: tuple[str, ...]
    rules: tuple[str, ...]
    objective: Literal["l1", "l2", "quantile", "binary"] = "l2"
    """For `binary`, labels are 0 or 1, and any prediction above zero means 1."""
    quantile: float = 0.5
    trees: int = 60
    leaves: int = 15
    leaf_samples_min: int = 20
    random_splits: bool = False
    """Draw split thresholds at random (extremely randomized trees), which overfits less when samples are strongly correlated."""
    learning_rate: float = 0.1
    samples_min: int = 1_000
    samples_max: int = 20_000
    trial: int = 200
    """Comparisons needed before takeover. The comparison window is twice as long."""
    margin: float = 0.02
    """The share by which a model's loss must undercut its best competitor's."""

    def loss(self, prediction: float, label: float) -> float:
        error = label - prediction
        if self.objective == "binary":
            return float((prediction > 0) != (label > 0))
        if self.objective == "quantile":
            return max(self.quantile * error, (self.quantile - 1) * error)
        return abs(error) if self.objective == "l1" else error * error

    def accepts(self, sample: Sample) -> bool:
        shaped = len(sample.features) == len(self.features) and len(sample.rules) == len(self.rules)
        return shaped and all(isfinite(value) and abs(value) < 1e30 for value in (sample.label, *sample.features, *sample.rules))

    def compatible(self, model: Model) -> bool:
        """Whether this build can evaluate the model, which another build may have trained."""
        same = model.format == 1 and model.features == self.features and model.forest.features == len(self.features)
        return same and not problem_with(model.forest)


class TrainingJob(Struct, frozen=True):
    spec: ModelSpec
    samples: list[Sample]
