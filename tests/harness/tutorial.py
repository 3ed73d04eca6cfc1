"""Follows docs/getting-started/tutorial.md in a shell, as a reader does.

It compares the output with the page, where a line of `...` matches any lines. In place of `docker build`, the tests of the laptop half and
of two regions carry out the app's Dockerfile in a folder.
"""

import contextlib
import os
import re
import signal
import subprocess
from dataclasses import dataclass
from multiprocessing.connection import wait as readable

from tests.harness.agent import ROOT

PAGE = ROOT / "docs" / "getting-started" / "tutorial.md"
LAPTOP, REGIONS = re.split(r"(?m)^## \d+\. Build the images$", PAGE.read_text(encoding="utf-8"))


@dataclass(frozen=True)
class Step:
    command: str
    expected: str
    """The whole standard output, in which a line of `...` stands for any lines. Empty if the page shows none."""

    def matches(self, output):
        pattern = "".join(r"(?:.*\n)*" if line == "..." else re.escape(line) + r"\n" for line in self.expected.splitlines())
        return not self.expected or bool(re.fullmatch(pattern, output))


def steps(text):
    """The commands of the console blocks, and one that writes each Python block to its file. Indented lines continue a command."""
    for name, language, block in re.findall(r"(?ms)(?:Save this as `(\S+)`:\n\n)?^```(\w*)\n(.*?)^```", text):
        if name:
            yield Step(f"cat > {name} <<'END'\n{block}END", "")
            continue
        assert language == "console" and block.startswith("$ "), f"nothing would run this block:\n{block}"
        for command, expected in re.findall(r"(?m)^\$ (.*\n(?: .*\n)*)((?:[^$].*\n)*)", block):
            yield Step(command.strip(), expected)


class Terminal(contextlib.AbstractContextManager):
    """One Bash process, which keeps its directory, variables and jobs between commands. Their output goes to files in `logs`."""

    def __init__(self, cwd, environ, logs, timeout_s, launcher=()):
        self._logs, self._timeout_s, self._commands = logs, timeout_s, []
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        command = [*launcher, "bash", "-o", "pipefail"]
        self._shell = subprocess.Popen(command, cwd=cwd, env=environ, text=True, start_new_session=True, **pipes)

    def __exit__(self, *error):
        os.killpg(self._shell.pid, signal.SIGKILL)
        self._shell.communicate()

    def attempt(self, step):
        """Run the command. Returns what went wrong, or None. A failure anywhere in a loop or pipeline counts."""
        self._commands.append(step.command)
        out, err = (self._logs / f"{len(self._commands)}.{name}" for name in ("out", "err"))
        script = f"trap 'failed=$?' ERR; failed=0\n{{ {step.command}\n}} >'{out}' 2>'{err}' </dev/null\necho $(($? | failed))"
        print(script, file=self._shell.stdin, flush=True)
        is_done = readable([self._shell.stdout], self._timeout_s)
        status = self._shell.stdout.readline().strip() if is_done else "still running"
        output = out.read_text()
        report = f"$ {step.command}\nstatus: {status}\n{output}{err.read_text()}\nexpected:\n{step.expected}"
        assert is_done, report
        return None if status == "0" and step.matches(output) else report

    def run(self, step):
        problem = self.attempt(step)
        assert problem is None, problem

    def output_of(self, text):
        """The standard output of the last command that contains the text, which may have gone on in the background."""
        number = max(number for number, command in enumerate(self._commands, 1) if text in command)
        return (self._logs / f"{number}.out").read_text()
