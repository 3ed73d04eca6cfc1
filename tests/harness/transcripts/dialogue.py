"""The transcript format: blocks separated by blank lines, each with commands, `----` and their output. `#` starts a comment."""

from typing import Protocol


class Rig(Protocol):
    """Runs one command at a time and appends output lines to `said`."""

    said: list[str]

    def do(self, line: str) -> None:
        """Carry out one command."""


def replayed(rig: Rig, text: str) -> str:
    """Regenerate the transcript from the current core."""
    blocks = []
    for block in text.strip("\n").split("\n\n"):
        commands = block.split("\n----", 1)[0].split("\n")
        if all(line.startswith("#") or not line for line in commands):
            blocks.append(block)
            continue
        rig.said = []
        for line in commands:
            if line and not line.startswith("#"):
                rig.do(line)
        blocks.append("\n".join([*commands, "----", *rig.said]))
    return "\n\n".join(blocks) + "\n"
