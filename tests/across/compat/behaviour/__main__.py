"""List the differences in behaviour between a release and a later build. Exits with 1 unless differences.toml lists exactly those."""

import argparse
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

from tests.across.compat.behaviour.comparison import Difference, compare, intended_differences, matching, scenarios
from tests.across.compat.builds import CURRENT, installed_build

WORKERS = 3


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.across.compat.behaviour", description=__doc__)
    parser.add_argument("release", type=installed_build, help="the folder of an installed release")
    parser.add_argument("later", type=installed_build, nargs="?", default=CURRENT, help="another one (default: the working tree)")
    parser.add_argument("--only", default="", metavar="TEXT", help="run only the scenarios with this text in their names")
    arguments = parser.parse_args()
    release = arguments.release
    intended = intended_differences(release.version) if arguments.later == CURRENT else {}
    selected = {name: scenario for name, scenario in scenarios(release.directory).items() if arguments.only in name}
    if not selected:
        parser.error(f"no scenario has {arguments.only!r} in its name")

    by_pattern: dict[str | None, list[Difference]] = defaultdict(list)
    with ThreadPoolExecutor(WORKERS) as pool:
        for differences in pool.map(lambda name: compare(name, selected[name], release, arguments.later, intended), selected):
            for difference in differences:
                by_pattern[matching(intended, difference.name)].append(difference)

    unexplained = by_pattern.pop(None, [])
    unused = [] if arguments.only else [pattern for pattern in intended if pattern not in by_pattern]
    for pattern, differences in by_pattern.items():
        print(f"intended ({len(differences)}): {pattern}\n  {intended[pattern]}")
    for difference in unexplained:
        print(f"unexplained: {difference.name}\n  before: {difference.before}\n  after:  {difference.after}")
    for pattern in unused:
        print(f"listed, but not found: {pattern}")
    print(f"{len(selected)} scenarios, {len(unexplained)} unexplained differences from {release.version}")
    return 1 if unexplained or unused else 0


if __name__ == "__main__":
    sys.exit(main())
