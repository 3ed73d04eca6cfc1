"""Test a sample of Cosmic Ray's mutants in a copy of the checkout, and print those that no test catches.

Run it on an idle machine, since a timeout counts as a catch. `areas` defines the samples.
"""

import argparse
import contextlib
import json
import os
import random
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path

from cosmic_ray.commands import init
from cosmic_ray.mutating import mutate_and_test
from cosmic_ray.work_db import use_db
from cosmic_ray.work_item import MutationSpec, TestOutcome

from tests.mutation import probes
from tests.mutation.areas import AREAS, Area
from tests.mutation.probes import Phase, module_of

ROOT = Path(__file__).resolve().parents[2]
PYTEST = (str(ROOT / ".venv/bin/python"), "-m", "pytest", "-qx", "--strict-skips", "-m", "not slow")
TOOLS = (".venv", ".cache", "tests/node_modules")
IGNORED_OPERATORS = ("_Bit", "Shift", "_Pow", "_Mod", "Eq_Is")
"""These change type annotations, or make mistakes that no programmer would, and they outnumber the rest."""


def copy_checkout(target: Path) -> None:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(command, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name)
    for name in TOOLS:
        (target / name).symlink_to(ROOT / name)


def list_mutants(area: Area) -> list[MutationSpec]:
    sources: set[Path] = set()
    for pattern in area.sources:
        paths = set(Path("agent").glob(pattern))
        if not paths:
            sys.exit(f"no file matches agent/{pattern}: update tests/mutation/areas.py")
        sources |= paths
    with use_db("mutants.sqlite") as database:
        init(sources, database, {})
        mutants = [item.mutations[0] for item in database.work_items]
    mutants = [mutant for mutant in mutants if not any(part in mutant.operator_name for part in IGNORED_OPERATORS)]
    return sorted(mutants, key=lambda mutant: (mutant.module_path, mutant.operator_name, mutant.occurrence))


def trace_tests(area: Area, sample: list[MutationSpec]) -> tuple[list[Phase], set[int]]:
    """Runs the area's tests once with probes. Also returns the numbers of the mutants that have one."""
    probes.HITS.mkdir(exist_ok=True)
    probes.REPORT.write_text("")
    originals = {mutant.module_path: mutant.module_path.read_text() for mutant in sample}
    probed: set[int] = set()
    for path, source in originals.items():
        lines = {number: mutant.start_pos[0] for number, mutant in enumerate(sample) if mutant.module_path == path}
        changed, numbers = probes.with_probes(source, lines)
        path.write_text(changed)
        probed |= numbers
    paths = [f"tests/{path}" for path in area.tests]
    if subprocess.call([*PYTEST, "-p", probes.__name__, *paths]) != 0:
        sys.exit("the tests fail without a mutation")
    for path, source in originals.items():
        path.write_text(source)
    return [Phase(*json.loads(line)) for line in probes.REPORT.read_text().splitlines()], probed


def try_mutant(mutant: MutationSpec, tests: list[str], phases: list[Phase]) -> TestOutcome:
    """Prints a survivor, a timeout, and a mutant that Cosmic Ray fails to apply."""
    modules = set(map(module_of, tests))
    seconds = sum(phase.seconds for phase in phases if module_of(phase.test) in modules)
    command = shlex.join([*PYTEST, *tests]) if tests else "true"
    result = mutate_and_test([mutant], command, 60 + 3 * seconds)
    if result.test_outcome == TestOutcome.SURVIVED:
        print(f"survived {len(tests)} tests:\n{result.diff}", flush=True)
    elif result.test_outcome != TestOutcome.KILLED:
        print(f"cannot test {mutant}: {result.output}", flush=True)
    elif result.output == "timeout":
        print(f"caught by a timeout:\n{result.diff}", flush=True)
    return result.test_outcome


def try_sample(area: Area, sample: list[MutationSpec]) -> Counter[TestOutcome]:
    phases, probed = trace_tests(area, sample)
    outcomes: Counter[TestOutcome] = Counter()
    for number, mutant in enumerate(sample):
        chosen = probes.reaching(number, phases) if number in probed else phases
        tests = list(dict.fromkeys(phase.test for phase in chosen))
        outcomes[try_mutant(mutant, tests, phases)] += 1
    return outcomes


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.mutation", description=__doc__)
    parser.add_argument("--area", action="append", choices=AREAS, help="may be repeated (default: all)")
    parser.add_argument("--sample", type=int, default=30, help="mutants per area (default: 30)")
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="pilotfish-mutation-") as copy, contextlib.chdir(copy):
        Path(copy).chmod(0o755)  # PostgreSQL runs as another user
        copy_checkout(Path(copy))
        os.environ["PYTHONPATH"] = os.pathsep.join([copy, f"{copy}/sdk"])
        for name in arguments.area or AREAS:
            mutants = list_mutants(AREAS[name])
            sample = random.Random(arguments.seed).sample(mutants, min(arguments.sample, len(mutants)))
            outcomes = try_sample(AREAS[name], sample)
            caught = outcomes[TestOutcome.KILLED]
            tested = caught + outcomes[TestOutcome.SURVIVED]
            print(f"{name}: the tests caught {caught} of {tested} mutants, sampled from {len(mutants)}", flush=True)


if __name__ == "__main__":
    main()
