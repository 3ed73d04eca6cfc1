"""Checks that a system did all of a turn's work, so that doing less cannot flatter its result."""

from statistics import median
from time import monotonic

from loadtest.turn.trial import Trial
from loadtest.turn.workload import RECALL_BYTES, Turn, User
from loadtest.users.crowd import for_each

SUBJECTS_MISSED_MAX = 0.02
FULL_SHARE = 0.8
"""Of `RECALL_BYTES`, for the median block. Every block must have half."""


class Checks:
    """Reports a failure at once, and lets the other measurements go on."""

    def __init__(self) -> None:
        self.have_passed = True

    def _require(self, trial: Trial, condition: bool, failure: str) -> None:
        if not condition:
            self.have_passed = False
            trial.report(f"NOT VALID: {failure}")

    def check_replies(self, trial: Trial, turns: list[Turn]) -> None:
        broken = sum(not turn.is_whole for turn in turns)
        unstored = sum(not turn.is_stored for turn in turns)
        self._require(trial, not broken and not unstored, f"of {len(turns)} turns, {broken} broke and {unstored} were not stored")

    def check_prompts(self, trial: Trial, turns: list[Turn]) -> None:
        sizes = [turn.quoted_bytes for turn in turns] or [0]
        short = sum(size < RECALL_BYTES / 2 for size in sizes)
        missed = sum(not turn.has_subject for turn in turns)
        without_lore = sum(turn.lacks_lore for turn in turns)
        self._require(trial, not without_lore, f"{without_lore} prompts lacked lore")
        is_full = not short and median(sizes) >= FULL_SHARE * RECALL_BYTES
        self._require(trial, is_full, f"{short} prompts quoted too little, and the median one {median(sizes):.0f} bytes")
        self._require(trial, missed <= SUBJECTS_MISSED_MAX * len(turns), f"{missed} of {len(turns)} prompts lacked their subject")

    async def check_storage(self, trial: Trial) -> None:
        """Check that new chats recall the last replies, and that every turn survives a kill."""
        system = trial.system

        async def recall(user: User) -> None:
            turn = Turn(user, monotonic(), user.chat[-1]["content"], tokens=3)
            await system.take(turn, [])
            self._require(trial, turn.has_subject, f"a new chat of {user.name} does not recall the last reply")

        await for_each(trial.users[:20], recall, 5)
        await system.restart()
        differing = await trial.differing_chats()
        self._require(trial, not differing, f"after a restart, these chats differ from their clients' transcripts: {differing}")
        trial.report("compared every chat with its transcript after a kill")
