"""Compiled builds of this checkout and of release 0.3.0. Each takes a few minutes the first time."""

import subprocess
import sys

from loadtest.harness.builds import ROOT, build
from tests.compat.builds import Build

RELEASE = ".cache/release-48ef6099"


def current_build() -> Build:
    return Build(sys.executable, build(compiled=True))


def release_build() -> Build:
    subprocess.run(["make", "--silent", f"{RELEASE}/.installed"], cwd=ROOT, check=True)
    return Build(ROOT / RELEASE / ".venv/bin/python", build(compiled=True, root=ROOT / RELEASE))
