"""Measure the OTLP encoder beside opentelemetry-proto, or the Yjs core beside pycrdt.

Each contender runs in a new process in every round, so that its import time and memory are its own.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from loadtest.harness import builds
from loadtest.libraries import typing_session
from loadtest.libraries.stats import Stats, median_and_range
from loadtest.proxy.tables import markdown

LIBRARIES = {"otlp": "opentelemetry-proto", "yjs": "pycrdt"}


def run_once(subject: str, contender: str, build: Path, arguments: list[str]) -> Stats:
    command = [sys.executable, "-m", f"loadtest.libraries.{subject}", contender, *arguments]
    environment = {**os.environ, "PYTHONPATH": str(builds.ROOT)}  # `agent` comes from the working directory
    return json.loads(subprocess.check_output(command, cwd=build, env=environment, timeout=600))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m loadtest.libraries", description=__doc__)
    parser.add_argument("subject", choices=tuple(LIBRARIES))
    parser.add_argument("--rounds", type=int, default=7, help="interleaved rounds (7)")
    parser.add_argument("--interpreted", action="store_true", help="the sources as they are, instead of a compiled build of them")
    options = parser.parse_args()
    build = builds.build(not options.interpreted)
    rounds: dict[str, list[Stats]] = {"ours": [], "library": []}
    with tempfile.TemporaryDirectory(prefix="loadtest-libraries-") as folder:
        arguments = [str(typing_session.save(Path(folder)))] if options.subject == "yjs" else []
        for _ in range(options.rounds):
            for contender, results in rounds.items():
                results.append(run_once(options.subject, contender, build, arguments))
    rows = []
    for name in rounds["ours"][0]:
        cells = [median_and_range([stats[name] for stats in results]) for results in rounds.values()]
        rows.append((name, *cells))
    print(markdown(("median (range)", "ours", LIBRARIES[options.subject]), rows))


if __name__ == "__main__":
    main()
