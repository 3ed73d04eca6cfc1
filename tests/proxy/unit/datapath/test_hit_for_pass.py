"""How long hit-for-pass disables coalescing for unshareable responses."""

from collections import OrderedDict

from agent.proxy.cache.effects import FAILED_S, PASS_S, PASSES_MAX, note_pass, passes_now


def test_unshareable_response_renews_the_marker_but_errors_do_not() -> None:
    passes = OrderedDict()
    for number in range(5):
        note_pass(passes, b"private", number * PASS_S / 2, 200)
        note_pass(passes, b"failing", number * FAILED_S / 5, 503)
    assert passes_now(passes, b"private", 2.9 * PASS_S)
    assert not passes_now(passes, b"private", 3.1 * PASS_S)
    assert not passes_now(passes, b"failing", FAILED_S)


def test_error_does_not_shorten_the_marker() -> None:
    passes = OrderedDict()
    note_pass(passes, b"private", 0.0, 200)
    note_pass(passes, b"private", 1.0, 503)
    assert passes_now(passes, b"private", PASS_S - 1.0)


def test_idle_keys_are_evicted_first() -> None:
    passes = OrderedDict()
    note_pass(passes, b"busy", 0.0, 200)
    for number in range(PASSES_MAX + 10):
        note_pass(passes, b"%d" % number, 1.0, 200)
        if number % 1000 == 0:
            note_pass(passes, b"busy", 1.0, 200)
    assert passes_now(passes, b"busy", 2.0)
    assert len(passes) == PASSES_MAX
