"""Builds a single-stage Dockerfile into a folder, without a container engine."""

import json
import shlex
import shutil
from pathlib import Path

from tests.harness.agent import ROOT


class Image:
    """The build context is the checkout. `workdir` stands for the WORKDIR, to which the Dockerfile's paths must be relative."""

    def __init__(self, path, workdir):
        self.workdir = workdir
        lines = Path(path).read_text(encoding="utf-8").replace("\\\n", " ").splitlines()
        self.instructions = [line.split(maxsplit=1) for line in lines if line.strip() and not line.startswith("#")]
        assert {name for name, _ in self.instructions} <= {"FROM", "WORKDIR", "COPY", "RUN", "ENV", "USER", "EXPOSE", "CMD"}
        last = dict(self.instructions)
        self.command = json.loads(last["CMD"])
        self.user, self.group = map(int, last["USER"].split(":"))
        self.environ = dict(word.split("=", 1) for name, words in self.instructions if name == "ENV" for word in shlex.split(words))

    def build(self, run):
        """Carry out each COPY, and pass each RUN's command to `run`."""
        ignored = (ROOT / ".dockerignore").read_text(encoding="utf-8").split()

        def excluded(folder, names):
            paths = {name: Path(folder, name).relative_to(ROOT).as_posix() for name in names}
            return [name for name, path in paths.items() if path in ignored or f"**/{name}" in ignored]

        for name, words in self.instructions:
            if name == "COPY":
                source, target = words.split()
                assert not target.startswith("/") and not any(Path(source).is_relative_to(one) for one in ignored), words
                shutil.copytree(ROOT / source, self.workdir / target, ignore=excluded)
            elif name == "RUN":
                run(words)
