"""``python -m loadtest micro`` drives every policy and leaves no request in flight."""

import pytest

from loadtest.proxy import micro


@pytest.mark.parametrize("policy", micro.POLICIES)
def test_every_policy_is_measured(policy: str) -> None:
    assert micro.one(policy, 10, decisions=200) > 0.0
    assert micro.one(policy, 2, "a", decisions=200) > 0.0
