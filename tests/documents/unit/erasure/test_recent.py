"""Whether a subject was erased after some time."""

import pytest

from agent.documents.erasure import recent
from tests.documents.unit.erasure.stores import HOME, request_erasure, run


def erased_since(node, subject, time):
    return run(node, lambda: recent.erased_since(node.store.replica(HOME), subject, time))


def test_an_erasure_counts_from_the_time_of_its_request(node):
    now = node.world.now
    for subject in ("ann", "bob"):
        assert erased_since(node, subject, 1.0) is None
        request_erasure(node, subject)
        assert [erased_since(node, subject, now + offset) for offset in (-1, 0, 1)] == [now, now, None]


@pytest.mark.parametrize("skew_s", [0, 50])
def test_an_erasure_is_found_after_many_others_even_if_the_clocks_differ(node, monkeypatch, skew_s):
    monkeypatch.setattr(recent, "SUBJECTS_MAX", 2)
    node.skew = skew_s
    requested_at = node.world.now + skew_s
    for subject in ("ann", "bob", "cy"):
        request_erasure(node, subject)
        node.world.now += 1
    assert erased_since(node, "ann", requested_at) == requested_at


@pytest.mark.parametrize("erasures", [1, 3])
def test_checking_other_users_needs_no_statement(node, monkeypatch, erasures):
    monkeypatch.setattr(recent, "SUBJECTS_MAX", 2)
    for number in range(erasures):
        request_erasure(node, f"erased{number}")
    issued_at = node.world.now + (3600 if erasures > 1 else -3600)
    replica = node.store.replica(HOME)
    assert erased_since(node, "abe", issued_at) is None
    monkeypatch.setattr(replica, "query", None)
    monkeypatch.setattr(replica, "document", None)
    assert erased_since(node, "bob", issued_at) is None
