"""Fuzzes with atheris: ``python -m tests.across.fuzz.run TARGET|all [libFuzzer options]``.

The committed corpus is the seed; new inputs go to the first directory given, if any. Add useful cases to
``tests/across/fuzz/corpus/TARGET/``
under a descriptive name. With ``all``, each target runs in a process forked after instrumentation (which takes longer than a short run),
and new inputs are discarded.
"""

import os
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import atheris

CORPUS = Path(__file__).parent / "corpus"


def main(arguments: list[str]) -> None:
    with atheris.instrument_imports(include=["agent.core.http", "agent.cluster.swim", "agent.proxy"]):
        from tests.across.fuzz.targets import TARGETS
    name = arguments[1] if len(arguments) > 1 else ""
    if name == "all":
        failed = [each for each in sorted(TARGETS) if run_apart(each, TARGETS[each], [arguments[0], *arguments[2:]])]
        raise SystemExit(f"found something: {', '.join(failed)}" if failed else 0)
    if name not in TARGETS:
        raise SystemExit(f"usage: python -m tests.across.fuzz.run {{{','.join(TARGETS)},all}} [libFuzzer options]")
    run(TARGETS[name], [arguments[0], *arguments[2:], str(CORPUS / name)])


def run(target: Callable[[bytes], object], words: list[str]) -> None:
    atheris.Setup(words, target)
    atheris.Fuzz()


def run_apart(name: str, target: Callable[[bytes], object], words: list[str]) -> bool:
    """Fuzz in a child process and return whether it found a failure."""
    with tempfile.TemporaryDirectory() as new:
        child = os.fork()
        if child == 0:
            try:
                run(target, [*words, new, str(CORPUS / name)])
            finally:
                os._exit(1)  # a successful run exits by itself
        return os.waitpid(child, 0)[1] != 0


if __name__ == "__main__":
    main(sys.argv)
