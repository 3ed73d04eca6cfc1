"""When an agent closes a WebSocket whose key has moved."""

from types import SimpleNamespace

import pytest

from agent.fleet.shards.requests import close_when_quiet

MOVED_AT = 1000
"""In ticks of 0.1 s, like the times of the messages."""


def closed_after_s(inputs, outputs):
    """`inputs` and `outputs` are the ticks, counted from the move, at which the client and the server send."""
    exchange = SimpleNamespace(tunnel_inputs=0, tunnel_input_at=0.0, output_at=1.0)
    closes = []
    socket = SimpleNamespace(exchange=exchange, shards=SimpleNamespace(drain_s=90.0), moved_at=MOVED_AT / 10, closed_at=0.0)
    socket.is_websocket = lambda: True
    socket.ask_to_reconnect = lambda: closes.append(tick / 10)
    for tick in range(-100, 1000):
        now = (MOVED_AT + tick) / 10
        if tick == 0:
            socket.inputs_before_move = exchange.tunnel_inputs
        if tick in inputs:
            exchange.tunnel_inputs += 1
            exchange.tunnel_input_at = now
        if tick in outputs:
            exchange.output_at = now
        if tick >= 0:
            close_when_quiet(socket, now)
    return closes[0]


@pytest.mark.parametrize(
    ("inputs", "outputs", "expected_s"),
    [
        pytest.param([], [], 0, id="idle"),
        pytest.param([-50], range(-40, 401, 5), 41, id="a streamed reply"),
        pytest.param([-50, 100, 300], range(-40, 401, 5), 41, id="a streamed reply, with keep-alives from the client"),
        pytest.param([-10], range(30, 101, 5), 11, id="a reply that has yet to begin"),
        pytest.param([-10], [], 4, id="a message without a reply"),
        pytest.param(range(-100, 1000, 2), range(-100, 1000), 2, id="a game"),
        pytest.param([], range(-100, 1000), 90, id="an endless feed"),
    ],
)
def test_a_websocket_is_closed_once_its_reply_has_finished(inputs, outputs, expected_s):
    assert closed_after_s(inputs, outputs) == expected_s
