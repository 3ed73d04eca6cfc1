"""The agent's side of a learned model: uploads samples and holds the version that the coordinator has activated."""

from random import Random
from time import monotonic, time
from typing import Final

import msgspec

from agent.core.models.spec import BATCH_MAX, Model, ModelSpec, Sample, SampleBatch
from agent.fleet.control.client import ControlClient

UNSUPERVISED_S: Final = 60.0
"""Without a coordinator nothing checks the model's accuracy, so the agent returns to its rules after this long."""


class ModelClient:
    def __init__(self, control: ControlClient, spec: ModelSpec) -> None:
        self._control = control
        self._spec = spec
        self._model: Model | None = None
        self._pending: list[Sample] = []
        self._offered = 0
        self._sequence = 0
        self._random = Random()
        control.report(f"samples.{spec.name}", self._batch)
        control.follow(f"models/{spec.name}", self._receive)

    @property
    def model(self) -> Model | None:
        """The active version, or None while the rules decide."""
        lease_until = self._control.lease_until
        return self._model if lease_until > 0 and monotonic() < lease_until + UNSUPERVISED_S else None

    def record(self, features: tuple[float, ...], label: float, rules: tuple[float, ...], at: float | None = None) -> None:
        """Offer a sample. Each report carries a uniform selection of at most `BATCH_MAX` (reservoir sampling)."""
        self._offered += 1
        slot = len(self._pending) if len(self._pending) < BATCH_MAX else self._random.randrange(self._offered)
        if slot < BATCH_MAX:
            self._pending[slot : slot + 1] = [Sample(time() if at is None else at, features, label, rules)]

    def _batch(self) -> SampleBatch:
        samples = tuple(filter(self._spec.accepts, self._pending))
        self._pending, self._offered = [], 0
        self._sequence += bool(samples)
        return SampleBatch(self._sequence, self._spec.features, samples)

    def _receive(self, document: bytes) -> None:
        self._model = None  # also if the document is unreadable
        model = msgspec.json.decode(document, type=Model | None)
        if model is not None and self._spec.compatible(model):
            self._model = model
