"""A Node.js process with the unmodified yjs and y-websocket packages. `yjs.mjs` defines the functions in scope."""

import json
import subprocess
from pathlib import Path

from tests.harness.programs import require_program
from tests.harness.wait import wait_until


class Yjs:
    def __enter__(self):
        require_program("y-websocket")
        command = [require_program("node"), str(Path(__file__).with_suffix(".mjs"))]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")
        return self

    def __exit__(self, *_):
        self.process.communicate(timeout=60)

    def value(self, script):
        print(json.dumps(script), file=self.process.stdin, flush=True)
        reply = json.loads(self.process.stdout.readline())
        assert "error" not in reply, reply["error"]
        return reply["value"]

    def run(self, script):
        self.value(f"{script}; null")

    def expect(self, expression, expected=True):
        """Wait until the expression has this value."""
        try:
            wait_until(lambda: self.value(expression) == expected, f"{expression} to be {expected!r}")
        except AssertionError as error:
            raise AssertionError(f"found {self.value(expression)!r}") from error

    def join(self, address, room, *variables, **params):
        """Assign a synced client to each variable."""
        for variable in variables:
            self.run(f"{variable} = join(...{json.dumps([address, room, params])})")
            self.expect(f"{variable}.provider.synced")
