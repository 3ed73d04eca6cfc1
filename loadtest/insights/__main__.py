"""Measures the accuracy of anomaly detection, root-cause ranking and failure prediction."""

import argparse
from pathlib import Path

from loadtest.insights import anomalies, failures, processes, public_data


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.insights", description=__doc__)
    parser.add_argument("benchmark", choices=("nab", "cloud", "petshop", "failures", "processes"))
    parser.add_argument("--data", type=Path, default=Path("../shared/data"), help="the folder with the public data sets")
    parser.add_argument("--tuning-only", action="store_true", help="failures: skip the held-out data; use this while changing a detector")
    args = parser.parse_args()
    if args.benchmark == "processes":
        processes.main()
    elif not args.data.is_dir():
        parser.error(f"{args.data} is not a folder")
    elif args.benchmark == "failures":
        failures.main(args.data, args.tuning_only)
    elif args.benchmark == "petshop":
        public_data.petshop(args.data)
    else:
        anomalies.compare((anomalies.nab_series if args.benchmark == "nab" else anomalies.cloud_series)(args.data))


if __name__ == "__main__":
    main()
