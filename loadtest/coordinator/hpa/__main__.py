"""``python -m loadtest.coordinator.hpa agreement|streaming``. It needs etcd, and the programs of `make .cache/kubernetes/bin`."""

import argparse
import asyncio
import sys
from pathlib import Path

from loadtest.coordinator.hpa import agreement, streaming
from tests.harness.agent import ROOT

parser = argparse.ArgumentParser(prog="python -m loadtest.coordinator.hpa", description=__doc__)
parser.add_argument("comparison", choices=("agreement", "streaming"))
parser.add_argument("--programs", type=Path, default=ROOT / ".cache/kubernetes/bin", help="the folder with kube-apiserver")
parser.add_argument("--deployments", type=int, default=60, help="for agreement (60)")
parser.add_argument("--seed", type=int, default=1)

if __name__ == "__main__":
    options = parser.parse_args()
    programs = options.programs.resolve()
    if options.comparison == "agreement":
        sys.exit(asyncio.run(agreement.compare(programs, options.deployments, options.seed)))
    sys.exit(asyncio.run(streaming.compare(programs, options.seed)))
