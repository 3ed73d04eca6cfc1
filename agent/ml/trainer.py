"""The trainer process. Reads a MessagePack `TrainingJob` from standard input and writes a `Forest` to standard output."""

import os
import sys

import msgspec

from agent.core.models.forest import Forest
from agent.core.models.spec import TRAINER_UNAVAILABLE, TrainingJob
from agent.ml.dependencies import missing
from agent.ml.export import flat


def train(job: TrainingJob) -> Forest:
    """Deterministic, on one thread."""
    import lightgbm
    import numpy

    spec = job.spec
    parameters = {
        "objective": spec.objective,
        "alpha": spec.quantile,
        "num_leaves": spec.leaves,
        "min_data_in_leaf": spec.leaf_samples_min,
        "extra_trees": spec.random_splits,
        "learning_rate": spec.learning_rate,
        "num_threads": 1,
        "deterministic": True,
        "force_row_wise": True,
        "verbose": -1,
    }
    rows, labels = numpy.array([sample.features for sample in job.samples]), numpy.array([sample.label for sample in job.samples])
    return flat(lightgbm.train(parameters, lightgbm.Dataset(rows, labels), num_boost_round=spec.trees))


def main() -> int:
    job = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=TrainingJob)
    if problem := missing():
        print(problem, file=sys.stderr)
        return TRAINER_UNAVAILABLE
    os.nice(5)
    sys.stdout.buffer.write(msgspec.msgpack.encode(train(job)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
