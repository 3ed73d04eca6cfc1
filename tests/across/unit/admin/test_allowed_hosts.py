"""Host names that the admin listener accepts."""

import pytest

from agent.runtime.origin_checks import known_name


@pytest.mark.parametrize("arrived_at", ["127.0.0.1", "127.8.0.1", "::1"])
def test_loopback_accepts_only_local_names_and_addresses(arrived_at: str) -> None:
    assert known_name("LOCALHOST.:80", arrived_at)
    assert known_name("192.0.2.1", arrived_at)
    assert not known_name("", arrived_at)
    assert not known_name("agent.example", arrived_at)


@pytest.mark.parametrize("arrived_at", ["10.0.0.5", "2001:db8::1", ""])
def test_other_listeners_accept_any_host(arrived_at: str) -> None:
    assert known_name("agent.example:9901", arrived_at)
