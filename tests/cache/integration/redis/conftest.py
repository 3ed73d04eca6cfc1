"""Fixtures for the tests against real Redis servers."""

import pytest

from tests.harness.redis.servers import DEFAULT_NODE_TIMEOUT_MS, NODE_TIMEOUT_MS


@pytest.fixture
def quick_failover(cluster):
    """Shorten the node timeout for one test. Otherwise a brief stall of the machine could take the module's cluster down."""
    cluster.set_node_timeout(NODE_TIMEOUT_MS)
    yield
    cluster.set_node_timeout(DEFAULT_NODE_TIMEOUT_MS)
    cluster.wait_ok()
