"""Compiled installations of this checkout's last commit and of release 0.3.0."""

import subprocess

from tests.compat.builds import Build
from tests.harness.agent import ROOT

RELEASE = "48ef6099"


def compiled(revision: str) -> Build:
    """Compiles the revision unless an earlier run has, which takes several minutes."""
    commit = subprocess.check_output(["git", "rev-parse", "--short=8", revision], cwd=ROOT, text=True).strip()
    folder = f".cache/compiled-{commit}"
    subprocess.run(["make", "--silent", f"{folder}/.installed"], cwd=ROOT, check=True)
    environment = ROOT / folder / ".venv"
    return Build(environment / "bin/python", environment)
