"""The balancing model learns from load reports and takes over, in virtual time."""

from random import Random

import pytest

from agent.core.models.lifecycle import Lifecycle
from agent.core.models.spec import Model, Sample, TrainingJob
from agent.features.routing.model import BALANCING_MODEL, sample, score
from agent.ml.dependencies import missing
from agent.ml.trainer import train
from tests.proxy.unit.routing.test_predictive import Driver


def serve(driver: Driver, lifecycle: Lifecycle, requests: int, random: Random) -> None:
    """Half of the requests are slow, which only the reported queue announces."""
    estimator = driver.cluster.estimator
    (stats,) = estimator.stats.values()
    for _ in range(requests):
        queue = random.randrange(2)
        stats.set_report({"queue": queue}, driver.now, from_header=True)
        score(stats, None)
        driver.call(lambda port, queue=queue: 0.2 if queue else 0.01)
        for outcome in estimator.outcomes:
            lifecycle.add(Sample(driver.now, *sample(outcome)))
        estimator.outcomes.clear()


@pytest.mark.skipif(bool(missing()), reason="needs LightGBM")
def test_the_first_version_takes_over_after_its_trial() -> None:
    driver, lifecycle, random = Driver(regions=("",)), Lifecycle(BALANCING_MODEL), Random(1)
    serve(driver, lifecycle, BALANCING_MODEL.samples_min + 10, random)
    assert lifecycle.wants_training()
    forest = train(TrainingJob(BALANCING_MODEL, list(lifecycle.samples)))
    lifecycle.propose(Model(1, driver.now, len(lifecycle.samples), BALANCING_MODEL.features, forest))

    serve(driver, lifecycle, BALANCING_MODEL.trial - 1, random)
    assert lifecycle.review() is None
    serve(driver, lifecycle, 1, random)
    assert lifecycle.review().action == "takeover"
