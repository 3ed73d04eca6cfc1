"""The stages of `make release-check`, and the tests that each selects.

They leave out what `.ci/run` checks on the same build, because the release workflow runs that. The nightly workflow runs every test.
"""

import subprocess
from pathlib import Path
from typing import NamedTuple

IN_PROCESS = ("architecture", "fuzz", "packaging", "property", "sim", "tla", "transcripts", "unit")
"""The installed build would not change the result of these folders."""
WHEEL_WHOLE = ("transparency", "contract")
WHEEL_SLOW = ("integration/proxy", "integration/consensus", "integration/documents", "integration/backup")
CONTAINERS = ("containers/test_images.py", "containers/test_production.py", "containers/test_upgrade.py")
DEPLOYMENT_SOURCES = ("charts", "docker", "agent/fleet/injector")
VERSION_FILE = "charts/pilotfish/Chart.yaml"
"""Every release changes it, so it says nothing about the chart's behaviour."""


class Step(NamedTuple):
    """A Makefile target. One that runs pytest gets `tests`, which are relative to tests/, and `markers`."""

    target: str
    tests: tuple[str, ...] = ()
    markers: str = "not nightly"
    variables: tuple[str, ...] = ()


def has_deployment_changed(root: Path, release: str) -> bool:
    command = ["git", "diff", "--name-only", release, "--", *DEPLOYMENT_SOURCES]
    changed = subprocess.check_output(command, cwd=root, text=True).split()
    return any(name != VERSION_FILE for name in changed)


def stages(root: Path, last_release: str) -> dict[str, list[Step]]:
    containers = ("containers",) if has_deployment_changed(root, last_release) else CONTAINERS
    return {
        "site": [Step("site")],
        "dist": [Step("dist")],
        "test-wheel": [Step("test-wheel", WHEEL_WHOLE), Step("test-wheel", WHEEL_SLOW, "slow and not nightly")],
        "test-all": [Step("test-all", IN_PROCESS, "slow and not nightly")],
        "test-released": [Step("compare-released"), Step("test-released")],
        "test-containers": [Step("test-containers", containers, variables=("COMPILE=dist",))],
    }
