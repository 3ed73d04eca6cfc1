"""Writes benchmark results into the documentation: tables between markers, and a chart."""

import datetime
from pathlib import Path

from loadtest.proxy import plot, tables
from loadtest.proxy.compare import Results

RESULTS = "loadtest/proxy/results.md"
PICTURE = "docs/benchmarks/performance.svg"


def replaced(text: str, name: str, new: str) -> str:
    """Replace the text between the named markers. Raises ValueError if they are missing."""
    begin, end = f"<!-- {name}: begin -->\n", f"<!-- {name}: end -->"
    if begin not in text or end not in text:
        raise ValueError(f"no markers {begin.strip()} … {end} in the page")
    before, rest = text.split(begin, 1)
    return before + begin + "\n" + new.strip() + "\n\n" + end + rest.split(end, 1)[1]


def update(page: Path, tables_text: str) -> None:
    page.write_text(replaced(page.read_text(encoding="utf-8"), "measured", tables_text), encoding="utf-8")


def write(results: Results, checkout: Path) -> list[str]:
    """Write the full results, the README's summary and the manual's chart. Return messages about anything skipped."""
    update(checkout / RESULTS, f"{conditions(results)}\n\n{tables.whole(results)}")
    if summary := tables.short(results):
        update(checkout / "README.md", summary)
    return [] if plot.save(results, checkout / PICTURE) else [plot.HOW_TO_GET]


def conditions(results: Results) -> str:
    """Describe the machine and the method."""
    machine = results.machine
    versions = "; ".join(f"{name}: {version}" for name, version in results.versions.items())
    return (
        f"{datetime.date.today().isoformat()}, {machine['processor']}, {machine['cores']} cores, Linux {machine['kernel']}, "
        f"Python {machine['python']}, {machine['wrk']}, upstream {results.upstream}; {results.rounds} rounds of {results.seconds} s each."
        f"\n\n{versions}."
    )
