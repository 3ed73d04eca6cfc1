"""The scenario that loads every example configuration, including those that need a cluster to run."""

import json
import sys
from dataclasses import replace
from pathlib import Path

from tests.across.compat.behaviour.examples import configurations
from tests.across.compat.builds import Build

LOAD_ALL = """
import json, sys
from agent.app.settings import parse

def verdict(text):
    try:
        parse(text, {"ROOM_SECRET": "s" * 32})
    except Exception:
        return "refused"
    return "accepted"

print(json.dumps({name: verdict(text) for name, text in json.load(sys.stdin).items()}))
"""


def load_configurations(release: Path, build: Build) -> dict[str, str]:
    examples = json.dumps(dict(configurations(release)))
    with_extras = replace(build, python=sys.executable)  # a release's own environment lacks the optional packages
    return json.loads(with_extras.run("-c", LOAD_ALL, stdin=examples))
