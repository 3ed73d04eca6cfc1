"""Concurrent edits of one policy."""

import ssl
from typing import Any

import pytest

from agent.cli.coordinator_client import Coordinator, CoordinatorError
from agent.fleet.coordinator.etag import policy_etag
from tests.harness.coordinator.api import Replicas
from tests.harness.coordinator.processes import ask
from tests.harness.wait import wait_until

ADMIN = {"Authorization": "Bearer admin-1"}


@pytest.mark.parametrize(
    ("path", "put", "first", "mine", "theirs"),
    [
        ("/v1/shards/carts", "/policy", {}, {"hold": 5.0}, {"drain": 7.0}),
        ("/v1/scaling/web", "", {"max_replicas": 3}, {"max_replicas": 5}, {"min_replicas": 2}),
    ],
)
def test_concurrent_policy_edits_are_both_kept(path: str, put: str, first: Any, mine: Any, theirs: Any) -> None:
    with Replicas("a", "b") as pair:
        address = pair.address(pair.other())  # a follower, which forwards the request
        wait_until(lambda: ask(address, "PUT", path + put, first, **ADMIN)[0] == 200, "the part to be ready")

        def read() -> Any:
            return ask(address, "GET", path, **ADMIN)[1]["policy"]

        tries = []

        def changed(policy: dict[str, Any]) -> None:
            if not tries:
                assert ask(address, "PUT", path + put, {**policy, **theirs}, **ADMIN)[0] == 200
            tries.append(policy)
            policy.update(mine)

        old = read()
        client = Coordinator([address], "admin-1", ssl.create_default_context())
        client.change(path + put, object, read, changed)
        assert len(tries) == 2 and {**mine, **theirs}.items() <= read().items()
        with pytest.raises(CoordinatorError, match="since it was read"):
            client.call("PUT", path + put, object, old, {"If-Match": policy_etag(old)})
