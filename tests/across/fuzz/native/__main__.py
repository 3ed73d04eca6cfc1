"""Builds the native module with AddressSanitizer and UBSan, and runs seeded scenarios against it.

python -m tests.across.fuzz.native --seeds 2000 [--first 0] [http2] [tls] [sockets] [callbacks]
"""

import argparse
import importlib
import importlib.util
import os
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parents[4]
MODULE = "agent.native._native"
TARGETS = ("http2", "tls", "sockets", "callbacks")
FLAGS = ("-g", "-Wall", "-Werror", "-fsanitize=address,undefined", "-fno-sanitize-recover=all", "-fvisibility=hidden", "-shared", "-fPIC")


def build(folder):
    library = Path(folder, "_native.so")
    sources = sorted(ROOT.glob("agent/native/*.c"))
    subprocess.run(["gcc", *FLAGS, f"-I{sysconfig.get_path('include')}", *sources, "-o", library], check=True)
    return library


def run_sanitized(library, arguments):
    runtime = subprocess.run(["gcc", "-print-file-name=libasan.so"], check=True, capture_output=True, text=True).stdout.strip()
    # Python's own allocator would hide objects from the sanitizer, and the interpreter does not free everything at exit.
    environ = {**os.environ, "LD_PRELOAD": runtime, "PYTHONMALLOC": "malloc", "ASAN_OPTIONS": "detect_leaks=0"}
    environ.pop("PILOTFISH_NATIVE", None)
    command = [sys.executable, "-m", "tests.across.fuzz.native", "--library", library, *arguments]
    return subprocess.run(command, cwd=ROOT, env=environ, check=False).returncode


def run(library, targets, seeds):
    spec = importlib.util.spec_from_file_location(MODULE, library)
    sys.modules[MODULE] = importlib.util.module_from_spec(spec)
    for name in targets:
        target = importlib.import_module(f"tests.across.fuzz.native.{name}")
        for seed in seeds:
            try:
                target.check(seed)
            except BaseException as error:
                error.add_note(f"to repeat: python -m tests.across.fuzz.native --first {seed} --seeds 1 {name}")
                raise
        print(f"{name}: {len(seeds)} seeds passed", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("targets", nargs="*", default=TARGETS)
    parser.add_argument("--seeds", type=int, default=200)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--library", help="run in this process, against this build")
    options = parser.parse_args()
    if options.library:
        run(options.library, options.targets, range(options.first, options.first + options.seeds))
        return 0
    with tempfile.TemporaryDirectory() as folder:
        return run_sanitized(build(folder), sys.argv[1:])


if __name__ == "__main__":
    sys.exit(main())
