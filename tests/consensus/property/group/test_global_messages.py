"""Global group messages decode or are rejected cleanly."""

from contextlib import suppress

from hypothesis import given
from hypothesis import strategies as st

from agent.consensus.hierarchy import messages
from agent.consensus.hierarchy.messages import (
    AdminRequest,
    AdminResponse,
    Commands,
    Outcomes,
    RegionEnvelope,
    StatusRequest,
    StatusResponse,
)
from agent.consensus.messages import CommandResult, ForwardedCommand

numbers = st.integers(0, 2**63 - 1)
hops = st.integers(1, messages.HOPS_MAX)
seconds = st.floats(allow_nan=False)
asks = st.builds(ForwardedCommand, numbers, numbers, numbers, numbers, st.binary(max_size=50))
tolds = st.builds(CommandResult, numbers, st.text(max_size=64), st.binary(max_size=50), st.text(max_size=253))
every = st.one_of(
    st.builds(Commands, hops, st.lists(asks, max_size=5).map(tuple)),
    st.builds(Outcomes, st.lists(tolds, max_size=5).map(tuple)),
    st.builds(RegionEnvelope, numbers, st.binary(max_size=50)),
    st.builds(StatusRequest, numbers, st.booleans()),
    st.builds(StatusResponse, numbers, st.booleans(), numbers, numbers, seconds, numbers, numbers, seconds, st.text(max_size=64)),
    st.builds(AdminRequest, hops, numbers, st.text(max_size=64), st.text(max_size=64)),
    st.builds(AdminResponse, numbers, st.text(max_size=512)),
)


@given(every)
def test_messages_round_trip(message: messages.Message) -> None:
    assert messages.decode(messages.encode(message)) == message


@given(every, st.data())
def test_corrupted_message_decodes_or_is_rejected(message: messages.Message, data: st.DataObject) -> None:
    payload = bytearray(messages.encode(message))
    payload[data.draw(st.integers(0, len(payload) - 1))] ^= data.draw(st.integers(1, 255))
    with suppress(*messages.UNREADABLE):
        messages.decode(bytes(payload))
