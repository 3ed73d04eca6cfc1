"""Decides which version of a model, if any, is in use. A version is scored only on samples observed after it was trained."""

from collections import deque
from math import sqrt
from statistics import fmean
from typing import Final, NamedTuple

from agent.core.models.forest import Forest
from agent.core.models.spec import Model, ModelSpec, Sample

STANDARD_ERRORS: Final = 2.0
"""A lead smaller than this could be chance."""
CLASS_MIN: Final = 20
"""A classifier needs this many samples of each class."""


class Transition(NamedTuple):
    action: str
    version: int
    reason: str


class Trial:
    """A version's recent losses beside its competitors'. Each row holds the model's loss, the incumbent's, then each rule's."""

    def __init__(self, model: Model, window: int) -> None:
        self.model = model
        self.rows: deque[tuple[float, ...]] = deque(maxlen=window)

    def means(self) -> list[float]:
        return [fmean(column) for column in zip(*self.rows, strict=True)]

    def beats(self, column: int, margin: float) -> bool:
        leads = [row[column] - row[0] for row in self.rows]
        lead = fmean(leads)
        error = sqrt(fmean((value - lead) ** 2 for value in leads) / len(leads))
        return lead > max(STANDARD_ERRORS * error, margin * fmean(row[column] for row in self.rows))


class Lifecycle:
    """The training samples of one task, with at most one active and one shadow version."""

    def __init__(self, spec: ModelSpec) -> None:
        self.spec = spec
        self.samples: deque[Sample] = deque(maxlen=spec.samples_max)
        self.active: Trial | None = None
        self.shadow: Trial | None = None
        self.version = 0
        self._fresh = 0

    @property
    def forest(self) -> Forest | None:
        """The trees to use, or None while the rules decide."""
        return self.active.model.forest if self.active is not None else None

    def add(self, sample: Sample) -> None:
        """Score the current versions on a sample and keep it for training. Malformed samples are ignored."""
        spec = self.spec
        if not spec.accepts(sample):
            return
        self.samples.append(sample)
        self._fresh += 1
        rules = [spec.loss(prediction, sample.label) for prediction in sample.rules]
        incumbent = rules[0]
        for trial in (self.active, self.shadow):
            if trial is not None and sample.at > trial.model.trained_at:
                row = (spec.loss(trial.model.forest.predict(sample.features), sample.label), incumbent, *rules)
                if min(row) < max(row):  # ties would flush the evidence about rare events out of the window
                    trial.rows.append(row)
                incumbent = row[0]

    def wants_training(self) -> bool:
        """Whether there is enough new data, and any shadow version has had a fair trial."""
        spec = self.spec
        if len(self.samples) < spec.samples_min or self._fresh < spec.samples_min // 2:
            return False
        if self.shadow is not None and len(self.shadow.rows) < spec.trial and self._fresh < spec.samples_max:
            return False
        return spec.objective != "binary" or CLASS_MIN <= sum(sample.label > 0 for sample in self.samples) <= len(self.samples) - CLASS_MIN

    def propose(self, model: Model) -> None:
        """Start a version in shadow mode."""
        self.version = max(self.version, model.version)
        if self.spec.compatible(model):
            self.shadow = Trial(model, 2 * self.spec.trial)
            self._fresh = 0

    def review(self, may_take_over: bool = True) -> Transition | None:
        """Apply at most one fallback or takeover."""
        spec, active, shadow = self.spec, self.active, self.shadow
        if active is not None and (means := active.means())[0] >= min(means[2:]):
            self.active = None
            self.shadow = shadow or Trial(active.model, 2 * spec.trial)
            return Transition("fallback", active.model.version, self._comparison(active))
        if may_take_over and shadow is not None and len(shadow.rows) >= spec.trial and self._wins(shadow):
            self.active, self.shadow = shadow, None
            return Transition("takeover", shadow.model.version, self._comparison(shadow))
        return None

    def verdict(self) -> str:
        """Describe whether the model or the rules decide, and why."""
        spec, shadow = self.spec, self.shadow
        if self.active is not None:
            return f"the model decides: {self._comparison(self.active)}"
        if shadow is None:
            if len(self.samples) < spec.samples_min:
                return f"collecting samples: {len(self.samples)} of {spec.samples_min}"
            return "ready to train" if self.wants_training() else "waiting for more varied samples"
        if len(shadow.rows) < spec.trial:
            return f"scoring in shadow: {len(shadow.rows)} of {spec.trial} samples"
        outcome = "the model wins in shadow" if self._wins(shadow) else "the rule stays, as the model has no clear lead"
        return f"{outcome}: {self._comparison(shadow)}"

    def _wins(self, shadow: Trial) -> bool:
        competitors = range(1 if self.active is not None else 2, 2 + len(self.spec.rules))
        return all(shadow.beats(column, self.spec.margin) for column in competitors)

    def _comparison(self, trial: Trial) -> str:
        means = trial.means()
        loss, rule = min(zip(means[2:], self.spec.rules, strict=True))
        return f"loss {means[0]:.4g} against {loss:.4g} for the best rule ({rule}) over {len(trial.rows)} samples"
