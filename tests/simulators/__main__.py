"""Run seeded simulations of many members in one process."""

import argparse
import sys

from tests.simulators.commands import fleet, raft, regions, sessions, swim

SIMULATIONS = {
    "raft": (raft, "check Raft invariants under crashes, partitions and other faults"),
    "regions": (regions, "check multi-region consensus under injected faults"),
    "swim": (swim, "measure gossip failure detection"),
    "sessions": (sessions, "measure the benefit of object prefetching"),
    "fleet": (fleet, "simulate agent, zone and coordinator failures with up to 10,000 agents and 100,000 users"),
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulators", description=__doc__)
    simulations = parser.add_subparsers(dest="protocol", required=True)
    for name, (module, summary) in SIMULATIONS.items():
        subparser = simulations.add_parser(name, help=summary)
        module.add_arguments(subparser)
        subparser.set_defaults(run=module.run)
    arguments = parser.parse_args()
    return arguments.run(arguments)


if __name__ == "__main__":
    sys.exit(main())
