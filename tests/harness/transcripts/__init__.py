"""Readable dialogues with the protocol cores: each input, and the effects that follow.

`python -m tests.harness.transcripts --rewrite` writes the cores' present behaviour into the files. Review the difference.
"""
