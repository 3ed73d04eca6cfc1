"""A watch is moved past compacted revisions only if it missed nothing in them."""

from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from agent.consensus.machine.history import History
from agent.consensus.machine.records import Event

KEYS = st.text("abc", min_size=1, max_size=4).map(str.encode)


@given(st.lists(st.lists(KEYS, min_size=1, max_size=3), max_size=30), st.sampled_from([3, 10, 1000]), KEYS, KEYS | st.just(b""), st.data())
def test_skipped_revisions_have_no_event_in_the_range(transactions, prefixes_max, start, end, data):
    history = History()
    events = [Event(revision, key) for revision, keys in enumerate(transactions, 1) for key in keys]
    with patch("agent.consensus.machine.history.PREFIXES_MAX", prefixes_max):
        for event in events:
            history.add(event, 4, 1 << 20)
    after = data.draw(st.integers(0, len(transactions)))
    compacted = [event for event in events if after < event.revision <= history.compacted]
    has_missed = any(start <= event.key and (not end or event.key < end) for event in compacted)
    resumed = history.skip_unrelated(after, start, end)
    if has_missed:
        assert resumed == after
    elif prefixes_max == 1000:
        assert resumed == max(after, history.compacted)


def test_many_keys_under_another_prefix_do_not_block_a_watch():
    history = History()
    for revision in range(1, 10_000):
        history.add(Event(revision, b"jobs/%d" % (revision * 7919)), 4, 1 << 20)
    assert history.skip_unrelated(0, b"flags/", b"flags0") == history.compacted
