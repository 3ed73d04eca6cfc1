"""Usage: python -m tests.across.compat.released_suite RELEASE_DIRECTORY [pytest options] [test paths in the release]"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.harness.agent import ROOT

MODULES = (
    "contract/test_conversations.py",
    "contract/test_documents.py",
    "contract/test_personas.py",
    "integration/adapters/test_*.py",
    "integration/browser/test_*.py",
    "integration/client/test_*.py",
    "integration/completions/test_*.py",
    "integration/documents/test_agent.py",
    "integration/documents/test_deleted_chats.py",
    "integration/documents/test_import_chats.py",
    "integration/documents/test_lifecycle.py",
    "integration/documents/test_live.py",
    "integration/documents/test_regions.py",
    "integration/documents/test_replies.py",
    "integration/documents/test_webhooks.py",
    "integration/rooms/test_room_management.py",
    "integration/rooms/test_rooms.py",
    "integration/rooms/test_scenes.py",
    "integration/state/test_*.py",
    "integration/typescript/test_*.py",
)
"""Those that use an agent process as an application does. Tests that run the agent's code in their own process would test the release."""
TOOLS = (".cache", "tests/node_modules", "sdk/typescript/node_modules")


def run(release: Path, arguments: list[str]) -> int:
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, "release")
        shutil.copytree(release, copy, ignore=shutil.ignore_patterns(".venv", "build"))
        for tool in TOOLS:
            (copy / tool).symlink_to(ROOT / tool)
        shutil.copy(Path(__file__).with_name("plugin.py"), copy / "current_agent.py")  # there, `tests` is the release's package
        if not any(argument.startswith("tests/") for argument in arguments):
            arguments = [*arguments, *(str(path) for pattern in MODULES for path in sorted(copy.glob(f"tests/{pattern}")))]
        environ = {**os.environ, "PYTHONPATH": os.pathsep.join([str(copy), str(copy / "sdk")]), "CURRENT_CHECKOUT": str(ROOT)}
        return subprocess.call([sys.executable, "-m", "pytest", "-p", "current_agent", *arguments], cwd=copy, env=environ)


if __name__ == "__main__":
    sys.exit(run(Path(sys.argv[1]), sys.argv[2:]))
