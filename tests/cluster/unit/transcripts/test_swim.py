"""Each rule of the SWIM and Lifeguard papers, as a dialogue with one member."""

from pathlib import Path

import pytest

from tests.cluster.unit.transcripts.swim_rig import FOLDER, replay


@pytest.mark.parametrize("path", sorted(FOLDER.glob("*.txt")), ids=lambda path: path.stem)
def test_member_follows_the_transcript(path: Path) -> None:
    text = path.read_text(encoding="utf-8")
    assert replay(text) == text, "if this is meant: python -m tests.harness.transcripts --rewrite, and review the difference"
