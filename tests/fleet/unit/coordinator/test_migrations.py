"""Stored records keep the spelling that other releases read and write."""

import json

import msgspec
import pytest

from agent.fleet.coordinator.rollouts.model import Restart, Rollout, RolloutEvent
from agent.fleet.coordinator.scaling.policy import ScalingStatus
from agent.fleet.coordinator.shards.policy import OperatorOverrides, ShardPolicy
from agent.fleet.coordinator.store import lenient

SCALED = {"at": 1.0, "current": 2, "replicas": 3}


@pytest.mark.parametrize(
    ("kind", "stored", "fields"),
    [
        (ShardPolicy, {"deadly_hosts": 5, "deadly_window": 60.0}, {"quarantine_crashes": 5, "quarantine_window": 60.0}),
        (OperatorOverrides, {"buried": {"a": 1.0}}, {"removed": {"a": 1.0}}),
        (ScalingStatus, SCALED | {"load_ahead": 9.0, "carried": 4.0}, {"predicted_load": 9.0, "replica_capacity": 4.0}),
        (ScalingStatus, SCALED | {"lost_hour": 0.5, "told": 3}, {"preemptions_per_hour": 0.5, "pending_replicas": 3}),
        (RolloutEvent, {"at": 1.0, "share": 0.5, "what": "a", "why": "b", "who": "c"}, {"action": "a", "reason": "b", "actor": "c"}),
    ],
)
def test_a_record_is_read_and_written_with_its_stored_names(kind, stored, fields):
    record = lenient.read(json.dumps(stored).encode(), kind)
    assert {name: getattr(record, name) for name in fields} == fields
    assert msgspec.to_builtins(record).items() >= stored.items()


def test_a_restart_is_read_with_its_stored_names():
    restart = lenient.read(b'{"plan": {}, "of": {"a": 7}, "away": {"a": 1.0}, "why": "waiting"}', Restart)
    assert (restart.instances, restart.restarting, restart.reason) == ({"a": 7}, {"a": 1.0}, "waiting")


def test_a_rollout_with_only_two_rates_has_a_baseline():
    rollout = lenient.read(b'{"service": "web", "plan": {"to": "new"}, "old_errors": 0.01, "old_slow": 0.02}', Rollout)
    assert rollout.baseline == {"errors": 0.01, "slow": 0.02}
