import json
import shutil
import subprocess
from pathlib import Path

import pytest

from sdk.generate.openapi import fetch
from tests.harness.programs import ROOT, require_program

SOURCE = ROOT / "sdk" / "typescript"


def run(directory, *command):
    done = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    assert done.returncode == 0, done.stdout


@pytest.fixture(scope="session")
def application(tmp_path_factory):
    """A project that has installed the packed SDK, with the scripts in this folder compiled against its declarations."""
    npm = require_program("npm")
    if not (SOURCE / "node_modules").exists():
        pytest.skip("the TypeScript compiler is not installed: run `make test-tools`")
    root = tmp_path_factory.mktemp("typescript")
    package = shutil.copytree(SOURCE, root / "sdk", ignore=shutil.ignore_patterns("node_modules", "dist", "generated"))
    (root / "node_modules").symlink_to(SOURCE / "node_modules")
    (package / "build").mkdir(exist_ok=True)
    (package / "build" / "openapi.json").write_bytes(fetch())
    run(package, npm, "run", "build")
    run(package, npm, "pack", "--offline")
    run(package, npm, "pack", "--offline", "--ignore-scripts", SOURCE / "node_modules" / "ws")  # its dependency, for an offline install

    project = shutil.copytree(Path(__file__).with_name("scripts"), root / "application")
    (project / "package.json").write_text(json.dumps({"type": "module"}))
    run(project, npm, "install", "--offline", "--no-audit", "--no-fund", *package.glob("*.tgz"))
    options = {"strict": True, "module": "nodenext", "target": "es2022", "types": ["node"], "skipLibCheck": True}
    (project / "tsconfig.json").write_text(json.dumps({"compilerOptions": options}))
    run(project, root / "node_modules" / ".bin" / "tsc")
    return project
