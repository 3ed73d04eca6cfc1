"""The bounds of Raft's settings."""

import pytest

from agent.consensus.raft.config import RaftConfig, validate

MIB = 1024 * 1024
DURATIONS = ["snapshot_retry_s", "promotion_timeout_s", "disk_slow_s", "priority_settle_s", "fast_timeout_s", "fast_hold_s"]
MESSAGE_SIZES = ["max_batch_bytes", "max_command_bytes", "snapshot_chunk_bytes"]
WINDOWS = ["max_inflight", "max_inflight_bytes", "max_uncommitted_bytes"]
COUNTS = ["max_reads", "max_read_rounds", "promotion_rounds_max", "max_submissions", "max_held"]
BOUNDS = [
    *[(name, [0.001], [0, -1]) for name in DURATIONS],
    *[(name, [1, 8 * MIB], [-1, 0, 8 * MIB + 1]) for name in MESSAGE_SIZES],
    *[(name, [1], [0, -1]) for name in WINDOWS + COUNTS],
    ("election_s", [2.5, 60], [2.49]),
    ("clock_drift", [0, 0.49], [-0.01, 0.5, 0.6]),
    ("commit_notice_s", [0, 0.5], [-0.01, 0.51]),
    ("max_held_bytes", [4 * MIB], [4 * MIB + 1]),
    ("margin_entries", [0], [-1, -2]),
    ("margin_bytes", [0], [-1, -2]),
]


def problems(name, value):
    settings = {"heartbeat_s": 0.5, "election_s": 4.0, name: value}
    return validate(RaftConfig(**settings))


@pytest.mark.parametrize(("name", "valid", "invalid"), BOUNDS, ids=[row[0] for row in BOUNDS])
def test_setting_is_valid_only_within_its_bounds(name, valid, invalid):
    for value in valid:
        assert problems(name, value) == []
    for value in invalid:
        (problem,) = problems(name, value)
        assert name in problem


def test_validated_settings_cannot_change():
    with pytest.raises(AttributeError):
        RaftConfig().election_s = 0
