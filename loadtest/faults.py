"""``python -m loadtest.faults``: run the fault table, and print the seconds of disruption of each cell as Markdown. Needs root."""

import argparse
import os
import re
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from loadtest.harness.builds import installed_release
from loadtest.harness.page import update
from loadtest.users.builds import RELEASE
from tests.harness.agent import ROOT
from tests.harness.faults.cell import Cell, Measurement
from tests.harness.faults.isolated import run_isolated
from tests.harness.faults.table import BESIDE_RELEASE, OF_DOCUMENTS, TABLE, UNDER_STRICT_MTLS

PAGE = ROOT / "docs" / "benchmarks" / "fleet.md"
ALL_RESULTS = ROOT / "loadtest" / "faults.md"
FAILED = "**failed**"
SUMMARY_HEADER = ("Dependency", "Faults with an alternative", "Of those, without disruption", "Longest disruption", "Its cause")
HEADER = ("Dependency", "Fault", "What happens", "Disruption", "Slowest success", "Without an alternative")


def row(cell: Cell, measurement: Measurement) -> tuple[str, ...]:
    if measurement.problems:
        return cell.dependency, cell.fault, cell.description, FAILED, "", ""
    cut_off = []
    if measurement.error_after_s is not None:
        cut_off.append(f"error after {measurement.error_after_s:.1f} s")
    if measurement.recovery_s is not None:
        cut_off.append(f"back {measurement.recovery_s:.1f} s after the repair")
    times = ("until the repair", "") if cell.cut_off == "." else (f"{measurement.disruption_s:.1f} s", f"{measurement.slowest_s:.1f} s")
    return cell.dependency, cell.fault, cell.description, *times, ", ".join(cut_off)


def markdown(rows: list[tuple[str, ...]], header: tuple[str, ...] = HEADER) -> str:
    return "\n".join(f"| {' | '.join(columns)} |" for columns in (header, ("---",) * len(header), *rows))


def summary(rows: list[tuple[str, ...]]) -> str:
    """A table with the longest disruption of each dependency. It leaves out the faults that last until their repair."""
    disruptions: dict[str, list[tuple[float, str]]] = {}
    for dependency, _, description, disruption, *_ in rows:
        if disruption == FAILED:
            raise SystemExit(f"not published, because this row failed: {dependency}: {description}")
        if disruption.endswith(" s"):
            disruptions.setdefault(dependency, []).append((float(disruption.removesuffix(" s")), description))
    summarized: list[tuple[str, ...]] = []
    for dependency, faults in disruptions.items():
        longest_s, cause = max(faults)
        harmless = sum(seconds == 0 for seconds, _ in faults)
        summarized.append((dependency, str(len(faults)), str(harmless), f"{longest_s:.1f} s", cause if longest_s else ""))
    return markdown(summarized, SUMMARY_HEADER)


def publish(rows: list[tuple[str, ...]]) -> None:
    """Write every row beside this module, and their summary into the manual."""
    update(ALL_RESULTS, markdown(rows))
    update(PAGE, summary(rows))


def measure(cell: Cell, folder: Path, *, verbose: bool) -> Measurement:
    measurement = run_isolated(cell, folder)
    lines = [f"{cell.name}: {'; '.join(filter(None, row(cell, measurement)[3:]))}", *measurement.problems]
    if verbose:
        lines += [f"{client}: {error}" for client, error in measurement.errors.items()]
    print("\n    ".join(lines), file=sys.stderr)
    return measurement


def chosen_cells(options: argparse.Namespace) -> tuple[Cell, ...]:
    if options.documents:
        return OF_DOCUMENTS
    if options.beside_release:
        return BESIDE_RELEASE
    return UNDER_STRICT_MTLS if options.strict_mtls else TABLE


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cells", nargs="?", default="", help="run only the cells whose names match this regular expression")
    parser.add_argument("--parallel", type=int, default=3, help="cells at a time (default: %(default)s)")
    parser.add_argument("--logs", type=Path, help="keep the agents' logs in this new folder, and print each client's errors")
    variants = parser.add_mutually_exclusive_group()
    variants.add_argument("--strict-mtls", action="store_true", help="run the rows of documents and chat under strict mTLS")
    variants.add_argument("--documents", action="store_true", help="run the rows of the document store, which holds the chats")
    variants.add_argument("--beside-release", action="store_true", help=f"run those while one owner has release {RELEASE}")
    variants.add_argument("--docs", action="store_true", help=f"also update {ALL_RESULTS.relative_to(ROOT)} and {PAGE.relative_to(ROOT)}")
    options = parser.parse_args()
    if options.beside_release:
        os.environ["COMPAT_RELEASE"] = str(installed_release())
    cells = [cell for cell in chosen_cells(options) if re.search(options.cells, cell.name)]
    with tempfile.TemporaryDirectory(prefix="pilotfish-faults-") as temporary, ThreadPoolExecutor(options.parallel) as pool:
        folder = (options.logs or Path(temporary)).resolve()
        folder.mkdir(exist_ok=True)
        longest_first = sorted(cells, key=lambda cell: (cell.report is not None, cell.hold_s), reverse=True)
        runs = {cell.name: pool.submit(measure, cell, folder, verbose=bool(options.logs)) for cell in longest_first}
        measurements = [runs[cell.name].result() for cell in cells]
    rows = [row(cell, measurement) for cell, measurement in zip(cells, measurements, strict=True)]
    print(markdown(rows))
    if options.docs:
        publish(rows)
    return 1 if any(measurement.problems for measurement in measurements) else 0


if __name__ == "__main__":
    sys.exit(main())
