"""The scenario that runs the Python programs of a guide, in the order in which a reader would."""

import json
import re
from pathlib import Path

from tests.across.compat.behaviour.application import application
from tests.across.compat.behaviour.examples import blocks
from tests.across.compat.builds import Build

GUIDES = ("sdk", "objects", "documents", "personas", "chat", "completions", "live-connection", "rooms", "scenes")
"""The programs of the other guides need a fleet or a framework."""

RUN_ALL = """
import contextlib, io, json, sys
names, results = {"__name__": "__main__"}, []
for program in json.loads(sys.argv[1]):
    with contextlib.redirect_stdout(io.StringIO()) as output:
        try:
            exec(program, names)
        except Exception as error:
            print("raised", type(error).__name__)
    results.append(output.getvalue())
print(json.dumps(results))
"""
VARYING = re.compile(r"\S+@\S+|\d+\.\d+(e-?\d+)?|(?=[\w-]*\d)[\w-]{12,}|(?<=/)\d{3,}")
"""Object versions, times, generated IDs and process IDs."""


def run_programs(release: Path, guide: str, build: Build) -> dict[str, str]:
    programs = blocks(release / f"docs/guides/{guide}.md", "python")
    observations = {}
    with application(release, build) as app:
        done = app.run(RUN_ALL, json.dumps(programs).replace("127.0.0.1:15030", app.api))
        assert done.returncode == 0, done.stderr
        for number, output in enumerate(json.loads(done.stdout), 1):
            lines = VARYING.sub("N", output).splitlines()
            observations[f"program {number}: output"] = " | ".join(sorted(lines))  # threads print in any order
        for user in sorted(set(re.findall(r'user="(\w+)"', "".join(programs)))):
            observations[f"export of {user}"] = app.exported_texts(user)
        observations["last model request"] = json.dumps(app.model.request, sort_keys=True)
    return observations
