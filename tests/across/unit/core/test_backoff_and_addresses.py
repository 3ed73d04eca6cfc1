"""The helpers that all retry loops and listeners share."""

import pytest

from agent.core.backoff import Backoff, exponential_delay_s
from agent.core.host_port import host_and_port, host_of, join_address, port_of, split_optional_port


def test_backoff_doubles_up_to_its_maximum_and_resets() -> None:
    backoff = Backoff(0.5, 3.0)
    assert [backoff.next_s() for _ in range(5)] == [0.5, 1.0, 2.0, 3.0, 3.0]
    backoff.reset()
    assert backoff.next_s() == 0.5


def test_exponential_delay_accepts_any_count() -> None:
    assert [exponential_delay_s(0.5, 3.0, doublings) for doublings in (-1, 0, 2, 10**6)] == [0.5, 0.5, 2.0, 3.0]


@pytest.mark.parametrize(("address", "host", "port"), [("db:5432", "db", 5432), ("[::1]:0", "::1", 0), (":80", "", 80)])
def test_addresses_split_and_join(address: str, host: str, port: int) -> None:
    assert host_and_port(address) == (host_of(address), port_of(address)) == (host, port)
    assert join_address(host, port) == address


def test_an_address_without_a_port() -> None:
    assert port_of("db") is None
    with pytest.raises(ValueError, match="db"):
        host_and_port("db")
    assert split_optional_port("db", 7) == ("db", "7")
    assert split_optional_port("::1", 7) == split_optional_port("[::1]", 7) == ("::1", "7")
    assert split_optional_port("[::1]:8", 7) == ("::1", "8")
