"""The receiver's state matches the sender's at each report, despite losses and reconnects."""

from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st

from agent.fleet.control.core import messages
from agent.fleet.control.core.messages import Report
from agent.fleet.control.core.report_delta import DeltaDecoder, DeltaEncoder, plain, same

SCALARS = st.one_of(st.none(), st.booleans(), st.integers(-3, 3), st.floats(allow_nan=False, width=16), st.text("ab", max_size=2))
VALUES = st.recursive(
    SCALARS, lambda inner: st.one_of(st.lists(inner, max_size=2), st.dictionaries(st.sampled_from("abc"), inner, max_size=3)), max_leaves=8
)
PICTURES = st.dictionaries(st.sampled_from(["vitals", "services", "cache", "state"]), VALUES, max_size=4)
STEPS = st.lists(st.tuples(PICTURES, st.sampled_from(["arrives", "arrives", "arrives", "lost", "reconnect", "twice"])), max_size=12)


@given(STEPS)
@example([({"state": 1, "vitals": 1}, "arrives"), ({"vitals": 1}, "lost"), ({}, "arrives"), ({}, "lost")])
def test_a_receiver_has_exactly_what_the_sender_had(steps: list[tuple[dict[str, Any], str]]) -> None:
    encoder, listener = DeltaEncoder(), DeltaDecoder()
    had: dict[str, Any] = {}
    is_refused = False
    for picture, fate in steps:
        if fate == "reconnect":
            encoder.begin_again()
            listener = DeltaDecoder()
            had, is_refused = {}, False
        told = encoder.report(plain(picture))
        if fate == "lost":
            continue
        if told is not None:
            for _ in range(2 if fate == "twice" else 1):
                data = messages.encode(told)
                report = messages.from_agent(data)
                assert isinstance(report, Report)
                is_refused = not listener.take(report, len(data))
                if is_refused:  # it replies with Again
                    encoder.begin_again()
                else:
                    had = picture
        assert same(listener.picture, plain(had)) or is_refused
    for _ in range(2):  # once nothing is lost any more
        last = encoder.report(plain({"end": 1}))
        if last is not None and not listener.take(messages.from_agent(messages.encode(last)), 0):  # type: ignore[arg-type]
            encoder.begin_again()
    assert listener.picture == {"end": 1}
