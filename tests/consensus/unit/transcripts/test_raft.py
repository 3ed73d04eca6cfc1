"""The implemented rules of the Raft dissertation, as transcripts of one replica."""

from pathlib import Path

import pytest

from tests.consensus.unit.transcripts.raft_rig import FOLDER, replay


@pytest.mark.parametrize("path", sorted(FOLDER.glob("*.txt")), ids=lambda path: path.stem)
def test_replica_follows_the_transcript(path: Path) -> None:
    text = path.read_text(encoding="utf-8")
    assert replay(text) == text, "if this is meant: python -m tests.harness.transcripts --rewrite, and review the difference"
