"""A flattened model matches the trained one, and a bad model can only predict badly."""

import re
from pathlib import Path
from random import Random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.core.models.forest import Forest, problem_with
from agent.ml.dependencies import missing
from agent.ml.export import flat

ROOT = Path(__file__).resolve().parents[4]
STUMP = Forest(2, (0, -3), (1,), (0.5,), (-1,), (-2,), (1.0, 2.0, 0.25))


def test_a_tree_by_hand() -> None:
    assert STUMP.predict((9.0, 0.5)) == 1.25
    assert STUMP.predict((9.0, 0.6)) == 2.25
    with pytest.raises(ValueError, match="1 features, expected 2"):
        STUMP.predict((1.0,))
    assert msgspec.json.decode(msgspec.json.encode(STUMP), type=Forest) == STUMP


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_flat_model_matches_lightgbm_exactly(seed: int) -> None:
    if missing():
        pytest.skip(missing())
    import lightgbm
    import numpy

    random = Random(seed)
    rows = [[random.gauss(0, 1) for _ in range(5)] for _ in range(400)]
    costs = [row[0] * row[1] + abs(row[2]) + random.gauss(0, 0.1) for row in rows]
    data = lightgbm.Dataset(numpy.array(rows), numpy.array(costs))
    booster = lightgbm.train({"num_leaves": 15, "verbose": -1, "seed": seed, "num_threads": 1}, data, num_boost_round=30)
    forest = flat(booster)
    asked = [tuple(random.gauss(0, 2) for _ in range(5)) for _ in range(300)] + [tuple(row) for row in rows[:100]]
    assert [forest.predict(row) for row in asked] == list(booster.predict(numpy.array(asked)))


def trained_with_gaps(**parameters):
    lightgbm, numpy = pytest.importorskip("lightgbm"), pytest.importorskip("numpy")
    rows = numpy.random.default_rng(1).normal(size=(400, 3))
    labels = rows.sum(axis=1) > 0
    rows[rows[:, 0] < -0.5, 0] = numpy.nan
    return lightgbm.train({"verbose": -1, "num_threads": 1, **parameters}, lightgbm.Dataset(rows, labels), 10), rows


def test_missing_values_take_lightgbm_s_branch():
    booster, rows = trained_with_gaps()
    rows[::3, 1] = float("nan")  # never missing in training
    forest = msgspec.json.decode(msgspec.json.encode(flat(booster)), type=Forest)
    assert [forest.predict(tuple(row)) for row in rows.tolist()] == list(booster.predict(rows, num_threads=1))


@pytest.mark.parametrize(
    "parameters",
    [
        {"zero_as_missing": True},
        {"linear_tree": True},
        {"objective": "multiclass", "num_class": 2},
        {"boosting": "rf", "bagging_freq": 1, "bagging_fraction": 0.5},
    ],
)
def test_unsupported_models_are_refused(parameters):
    with pytest.raises(ValueError, match="not supported"):
        flat(trained_with_gaps(**parameters)[0])


@given(
    st.builds(
        Forest,
        st.integers(1, 3),
        st.tuples(st.integers(-4, 4)),
        st.lists(st.integers(-1, 3), max_size=3).map(tuple),
        st.lists(st.floats(-1, 1), max_size=3).map(tuple),
        st.lists(st.integers(-4, 4), max_size=3).map(tuple),
        st.lists(st.integers(-4, 4), max_size=3).map(tuple),
        st.lists(st.floats(-1, 1), max_size=3).map(tuple),
    )
)
def test_validated_model_predicts_a_number(forest: Forest) -> None:
    if not problem_with(forest):
        assert all(abs(forest.predict((value,) * forest.features)) < float("inf") for value in (-2.0, 0.0, 2.0))


def test_only_ml_imports_lightgbm() -> None:
    for path in sorted((ROOT / "agent").rglob("*.py")):
        if "ml" not in path.relative_to(ROOT).parts[1:2]:
            assert not re.search(r"^\s*(import|from) lightgbm", path.read_text(encoding="utf-8"), re.MULTILINE), path
