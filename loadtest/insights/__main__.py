"""Measures the accuracy of anomaly detection, root-cause ranking and failure prediction."""

import argparse
from pathlib import Path

from loadtest.insights import anomalies, failures, public_data
from loadtest.insights.memory import recorder, recording, scores


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.insights", description=__doc__)
    parser.add_argument("benchmark", choices=("nab", "cloud", "petshop", "failures", "record-memory", "memory"))
    parser.add_argument("--data", type=Path, default=Path("../shared/data"), help="the folder with the public data sets")
    parser.add_argument("--tuning-only", action="store_true", help="failures, memory: skip held-out data, as while changing a rule")
    parser.add_argument("--cgroup", type=Path, default=Path("/sys/fs/cgroup/memory"), help="record-memory: the parent of the new cgroups")
    args = parser.parse_args()
    if args.benchmark == "record-memory":
        recorder.main(args.cgroup, recording.PATH)
    elif args.benchmark == "memory":
        half = "tuning" if args.tuning_only else "held_out"
        scores.print_scores([one for one in recording.load() if one.half == half])
    elif args.benchmark == "failures":
        failures.main(args.data, args.tuning_only)
    elif args.benchmark == "petshop":
        public_data.petshop(args.data)
    else:
        anomalies.compare((anomalies.nab_series if args.benchmark == "nab" else anomalies.cloud_series)(args.data))


if __name__ == "__main__":
    main()
