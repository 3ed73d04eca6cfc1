"""Shadow mode, takeover and fallback."""

from agent.core.models.forest import Forest
from agent.core.models.lifecycle import Lifecycle
from agent.core.models.spec import Model, ModelSpec, Sample

SPEC = ModelSpec(name="m", features=("x",), rules=("zero", "five"), samples_min=20, trial=10)


def constant(value, version=1, features=("x",)):
    return Model(version, 100.0, 20, features, Forest(1, (-1,), (), (), (), (), (value,)))


def shadowing(model):
    lifecycle = Lifecycle(SPEC)
    lifecycle.propose(model)
    return lifecycle


def feed(lifecycle, label, count=20, at=200.0, may_take_over=True):
    for _ in range(count):
        lifecycle.add(Sample(at, (1.0,), label, (0.0, 5.0)))
    change = lifecycle.review(may_take_over)
    return change and change[:2]


def test_takes_over_after_its_trial_and_falls_back_on_drift():
    lifecycle = shadowing(constant(9.0))
    assert feed(lifecycle, 10.0, 9) is None
    assert feed(lifecycle, 10.0, 1) == ("takeover", 1)
    assert feed(lifecycle, 5.0) == ("fallback", 1)
    assert lifecycle.forest is None


def test_must_beat_every_rule():
    assert feed(shadowing(constant(3.0)), 10.0) is None


def test_must_beat_the_active_version():
    lifecycle = shadowing(constant(9.0))
    feed(lifecycle, 10.0)
    lifecycle.propose(constant(8.0, 2))
    assert feed(lifecycle, 10.0) is None
    lifecycle.propose(constant(10.0, 3))
    assert feed(lifecycle, 10.0) == ("takeover", 3)


def test_samples_from_before_training_prove_nothing():
    assert feed(shadowing(constant(10.0)), 10.0, at=99.0) is None


def test_shadow_mode_never_takes_over():
    assert feed(shadowing(constant(10.0)), 10.0, may_take_over=False) is None


def test_foreign_models_and_bad_samples_are_ignored():
    lifecycle = shadowing(constant(10.0, features=("y",)))
    feed(lifecycle, float("nan"))
    assert lifecycle.shadow is None and not lifecycle.samples


def test_the_verdict_names_the_stage_and_the_winner():
    assert Lifecycle(SPEC).verdict() == "collecting samples: 0 of 20"
    lifecycle = shadowing(constant(9.0))
    feed(lifecycle, 5.0, 4)
    assert lifecycle.verdict() == "scoring in shadow: 4 of 10 samples"
    feed(lifecycle, 5.0)
    assert lifecycle.verdict().startswith("the rule stays")
    feed(lifecycle, 10.0, may_take_over=False)
    assert lifecycle.verdict().startswith("the model wins in shadow")
    feed(lifecycle, 10.0)
    assert lifecycle.verdict() == "the model decides: loss 1 against 25 for the best rule (five) over 20 samples"
