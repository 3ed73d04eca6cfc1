"""Run the release checks that have not yet passed with their present inputs."""

import argparse
import sys
from pathlib import Path

from tests.release.runner import ReleaseCheck
from tests.release.stages import STAGES

ROOT = Path(__file__).resolve().parents[2]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.release", description=__doc__)
    parser.add_argument("stages", nargs="*", default=list(STAGES), help=f"any of {', '.join(STAGES)} (default: all)")
    parser.add_argument("--list", action="store_true", help="print the pending checks, and run nothing")
    parser.add_argument("--only", nargs="+", default=[], metavar="PATH", help="of the stages' test modules, run only those under these")
    arguments = parser.parse_args()
    if unknown := set(arguments.stages) - set(STAGES):
        parser.error(f"unknown stage {min(unknown)!r}, expected one of {', '.join(STAGES)}")
    for path in arguments.only:
        if not (path.startswith("tests/") and (ROOT / path).exists()):
            parser.error(f"unknown path {path!r}, expected a module or folder such as tests/unit")
    release = ReleaseCheck(ROOT, tuple(arguments.only))
    if not arguments.list:
        return 0 if release.run(arguments.stages) else 1
    for stage in arguments.stages:
        for check in release.pending(stage):
            print(f"{stage}: {check}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
