"""Records stored by a later build are readable after a rollback."""

import msgspec
import pytest

from agent.fleet.coordinator.scaling.policy import ScalingPolicy
from agent.fleet.coordinator.shards.policy import ShardPolicy
from agent.fleet.coordinator.store import lenient

LATER = b"""{"max_replicas": 5, "later": {"a": 1}, "metrics": [{"metric": "in_flight", "value": 2, "later": []}],
 "behavior": {"scale_up": {"policies": [{"type": "Pods", "value": 3, "period": 60, "later": 1}], "later": 0}},
 "kubernetes": {"namespace": "shop", "name": "web", "later": true}, "forecast": {"later": null, "quantile": 0.8}}"""


def test_unknown_fields_are_dropped_at_any_depth() -> None:
    policy = lenient.read(LATER, ScalingPolicy)
    assert (policy.max_replicas, policy.metrics[0].value, policy.forecast.quantile) == (5, 2, 0.8)
    assert policy.behavior.scale_up.policies[0].value == 3
    assert policy.kubernetes is not None and policy.kubernetes.name == "web"
    assert lenient.read(b'{"later": 1}', ShardPolicy) == ShardPolicy()


def test_invalid_values_are_still_rejected() -> None:
    with pytest.raises(msgspec.ValidationError, match="max_replicas"):
        lenient.read(b'{"max_replicas": "many", "later": 1}', ScalingPolicy)
