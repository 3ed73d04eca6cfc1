"""What a room's clients receive, and when the agent closes their connections."""

import pytest
from websockets.frames import PING, PONG, TEXT

from agent.documents.yjs.admission import Admission
from agent.documents.yjs.encoding import uints
from agent.documents.yjs.messages import Kind, encode
from agent.documents.yjs.update import EMPTY, parse
from agent.roleplay.rooms.frames import frame
from agent.roleplay.rooms.interfaces import CloseCode, RoomError
from agent.runtime.api.errors import ApiError
from tests.roleplay.unit.rooms.rig import THREAD_S, client_frame, presence
from tests.roleplay.unit.rooms.updates import KIB, MIB, deletion, insertion, merged, nested_arrays, sized, text_of

A, B, C, D = (insertion(letter, clock=clock) for clock, letter in enumerate("abcd"))


def message_of(size):
    return client_frame(encode(Kind.UPDATE, sized(size, lambda update: len(encode(Kind.UPDATE, update)))))


# -- syncing


def test_a_client_gets_edits_only_after_the_state_that_they_build_on(agent):
    agent.stored.append(A)
    client, elsewhere = agent.connect(), agent.join("mill")
    agent.join().edit(B)
    assert (client.received(Kind.SYNC_REQUEST), client.received(Kind.UPDATE)) == ([uints(1, 1, 1)], [])
    client.sync(uints(1, 1, 1))
    assert (client.received(Kind.SYNC_RESPONSE), client.received(Kind.AWARENESS), elsewhere.text) == ([B], [], "")


def test_a_client_whose_edits_have_a_gap_is_asked_once_to_sync(agent):
    writer = agent.join()
    requests = []
    for kind, update in [(Kind.UPDATE, A), (Kind.SYNC_RESPONSE, C), (Kind.UPDATE, C), (Kind.UPDATE, D), (Kind.SYNC_RESPONSE, B)]:
        writer.send(kind, update)
        agent.wait()
        requests.append(len(writer.received(Kind.SYNC_REQUEST)))
    assert (requests, writer.text) == ([1, 1, 2, 2, 2], "ab")


@pytest.mark.parametrize("writers", [1, 2, 3, 9])
def test_a_joining_client_never_receives_deleted_content(agent, writers):
    agent.stored.extend(merged(insertion("secret!", client), deletion(0, 6, client)) for client in range(writers))
    client = agent.join()
    assert client.text == "!" * writers
    assert b"secret" not in client.body
    assert not client.socket.is_paused


def test_a_client_may_sync_100_times_between_heartbeats(agent):
    early, late = agent.connect(), agent.connect()
    early.send(Kind.SYNC_REQUEST, *[uints(0)] * 101)
    late.sync()
    agent.wait(16)
    late.send(Kind.SYNC_REQUEST, *[uints(0)] * 101)
    assert [(len(client.received(Kind.SYNC_RESPONSE)), client.close_code) for client in (early, late)] == [(100, 1013), (101, 1013)]


def test_only_the_sdk_reloads_after_an_edit_splits_an_emoji(agent):
    sdk, browser = agent.join(), agent.join()
    sdk.send(Kind.FLUSH, b"")
    browser.edit(insertion("😀"), deletion(0, 1))
    assert [text_of([snapshot]) for snapshot in sdk.received(Kind.RELOAD)] == ["\ufffd"]
    assert browser.received(Kind.RELOAD) == []


@pytest.mark.parametrize(
    ("is_sdk", "has_copy", "deleted", "reloads"), [(True, True, 1, 1), (False, True, 1, 0), (True, False, 1, 0), (True, True, 2, 0)]
)
def test_the_sdk_reloads_if_an_emoji_was_split_while_it_was_away(agent, is_sdk, has_copy, deleted, reloads):
    agent.stored.extend([insertion("😀"), deletion(0, deleted)])
    client = agent.connect()
    if is_sdk:
        client.send(Kind.FLUSH, b"")
    client.sync(uints(1, 1, 2) if has_copy else uints(0))
    assert len(client.received(Kind.RELOAD)) == reloads


@pytest.mark.parametrize(("writer", "close_code"), [(1, 4410), (2, None)])
def test_an_erased_room_refuses_only_copies_of_its_old_content(agent, writer, close_code):
    syncing, editing = agent.connect(), agent.connect()
    agent.do(agent.room.on_admission, Admission(erased_at=1.0, erased_clients=frozenset({1})))
    syncing.sync(uints(1, writer, 1))
    editing.edit(insertion("a", writer))
    assert (syncing.close_code, editing.close_code, not agent.stored) == (close_code, close_code, bool(close_code))


# -- presence


def test_presence_reaches_clients_and_agents_and_is_never_stored(agent):
    ann, early = agent.join(), agent.join()
    ann.send(Kind.AWARENESS, presence(7))
    late, asking = agent.join(), agent.connect()
    asking.send_bytes(client_frame(Kind.QUERY_AWARENESS.value))
    assert early.states == late.states == asking.states == {7: {}}
    assert agent.store.presence == [b"", presence(7)]
    ann.leave()
    agent.wait(1)
    assert (early.states, agent.stored) == ({7: None}, [])


def test_a_client_that_returns_with_its_old_clock_is_told_of_its_departure(agent):
    before = agent.join()
    before.send(Kind.AWARENESS, presence(7))
    before.leave()
    after = agent.connect()
    after.send(Kind.AWARENESS, presence(7))
    assert after.states == {7: None}


def test_an_agent_answers_a_query_only_with_its_own_participants(agent):
    ann = agent.join()
    for payload in (presence(8), b"damaged", b""):
        agent.do(agent.room.on_presence, payload)
    ann.send(Kind.AWARENESS, presence(7))
    agent.do(agent.room.on_presence, b"")
    assert agent.store.presence == [b"", presence(7), presence(7)]


@pytest.mark.parametrize(("silent_s", "state"), [(29, {}), (31, None)])
def test_presence_expires_after_30_seconds(agent, silent_s, state):
    ann = agent.join()
    agent.do(agent.room.on_presence, presence(8))
    agent.tick(silent_s)
    assert ann.states == {8: state}


# -- batching and fairness


@pytest.mark.parametrize(("clients", "pause_s"), [(5, 0.005), (45, 0.04)])
def test_a_busy_room_gathers_edits_for_1_ms_per_client_up_to_40(agent, clients, pause_s):
    reader, writer, *_ = [agent.join() for _ in range(clients)]
    agent.wait(1)
    for update in (A, B, C):
        writer.edit(update)
    agent.wait(pause_s - 0.001)
    assert reader.received(Kind.UPDATE) == [A]
    agent.wait(0.001)
    assert reader.received(Kind.UPDATE) == [A, merged(B, C)]
    writer.edit(D)
    agent.wait(pause_s)
    assert reader.text == "abcd"


@pytest.mark.parametrize(("gap_s", "edits", "is_paused"), [(0.007, 1, True), (0.009, 1, False), (0.022, 3, True), (0.026, 3, False)])
def test_only_a_writer_that_keeps_up_with_the_broadcasts_is_read_in_batches(agent, gap_s, edits, is_paused):
    writer, other, *_ = [agent.join() for _ in range(4)]
    agent.wait(1)
    writer.edit(A)
    agent.wait(gap_s)
    other.send(Kind.AWARENESS, presence(7))
    writer.edit(*[B, C, D][:edits])
    assert writer.socket.is_paused == is_paused
    agent.wait()
    assert not writer.socket.is_paused


@pytest.mark.parametrize(("each_s", "order"), [(0.001, [1, 2, 3, 9]), (0.003, [1, 2, 9, 3])])
def test_a_burst_yields_to_other_connections_after_5_ms(agent, each_s, order):
    clients = {agent.join(): (1, 2, 3), agent.join(): (9,)}
    agent.monotonic = lambda: agent.loop.time() + each_s * len(agent.store.presence)
    for client, numbers in clients.items():
        burst = b"".join(client_frame(encode(Kind.AWARENESS, presence(number))) for number in numbers)
        agent.loop.call_soon(client.socket.receive, burst)
    agent.wait()
    assert agent.store.presence[1:] == list(map(presence, order))


# -- large and deep edits


@pytest.mark.parametrize(("size", "is_inline"), [(16 * KIB, True), (16 * KIB + 1, False)])
def test_a_large_edit_is_parsed_off_the_event_loop_and_keeps_its_place(agent, size, is_inline):
    writer = agent.join()
    large = sized(size, len)
    writer.edit(large, deletion(0, 1))
    assert bool(agent.stored) == is_inline
    agent.wait(1)
    assert writer.text == text_of([large])[1:]


def test_neither_batching_nor_yielding_resumes_a_connection_whose_edit_is_being_parsed(agent):
    writer = agent.join()
    agent.monotonic = lambda: agent.loop.time() + len(agent.hub.receiving)  # the large message uses up the time slice
    writer.edit(A, sized(70 * KIB, client=2), B)
    agent.wait(THREAD_S / 2)
    assert (writer.text, writer.socket.is_paused) == ("a", True)


@pytest.mark.parametrize(("excess", "close_code"), [(-1, None), (0, None), (1, 4413)])
def test_a_message_may_repeat_the_room_and_add_as_much_as_fits(agent, excess, close_code):
    agent.configure(size_max=1000)
    agent.stored.append(sized(900))
    writer = agent.join()
    writer.send_bytes(message_of(1000 + agent.room.replica.size + excess + 1)[:-1])
    assert writer.close_code == close_code


@pytest.mark.parametrize(
    ("size_max", "others", "size", "close_code"),
    [
        (MIB, 16 * MIB, 64 * KIB + 1, None),
        (MIB, 16 * MIB + 1, 64 * KIB + 1, 1013),
        (32 * MIB, 20 * MIB, 64 * KIB + 1, None),
        (MIB, 20 * MIB, 64 * KIB, None),
        (64 * KIB - 2, 20 * MIB, 64 * KIB, None),
        (64 * KIB - 2, 20 * MIB, 64 * KIB - 1, None),
    ],
)
def test_only_large_messages_are_refused_while_many_are_arriving(agent, size_max, others, size, close_code):
    agent.configure(size_max=size_max)
    agent.stored.append(insertion("a", client=2))
    agent.hub.receiving["others"] = others
    writer = agent.join()
    writer.send_bytes(message_of(size))
    assert writer.close_code == close_code


def test_an_oversized_message_is_refused_before_its_frame_ends(agent):
    agent.configure(size_max=100 * KIB)
    writer = agent.join()
    writer.send_bytes(message_of(200 * KIB)[: 101 * KIB])
    assert writer.close_code == CloseCode.TOO_LARGE


@pytest.mark.parametrize(("size", "counted"), [(20 * KIB, 0), (64 * KIB, 0), (70 * KIB, 70 * KIB)])
def test_a_large_message_counts_until_it_has_been_applied(agent, size, counted):
    writer = agent.join()
    message = message_of(size)
    writer.send_bytes(message[:100])
    writer.send_bytes(message[100:])
    assert sum(agent.hub.receiving.values()) == counted
    agent.wait(1)
    assert (agent.hub.receiving, len(agent.stored)) == ({}, 1)


@pytest.fixture
def shallow(monkeypatch):
    monkeypatch.setattr("agent.documents.yjs.nesting.DEPTH_MAX", 10)


WIDE = merged(nested_arrays(8, client=2), nested_arrays(8, client=3))


@pytest.mark.parametrize("size", [10, 20 * KIB])
def test_many_shallow_types_are_measured_and_keep_their_place(agent, shallow, size):
    writer = agent.join()
    writer.edit(merged(WIDE, insertion("x" * size)), deletion(1, size - 1))
    assert agent.stored == []
    agent.wait(1)
    assert (writer.text, len(writer.received(Kind.SYNC_REQUEST))) == ("x", 1)


@pytest.mark.parametrize(("edit", "close_code", "requests"), [(nested_arrays(12), 4400, 1), (merged(WIDE, B), None, 2)])
def test_an_edit_that_is_too_deep_or_cannot_be_measured_changes_nothing(agent, shallow, edit, close_code, requests):
    writer = agent.join()
    writer.edit(edit)
    agent.wait(1)
    assert (writer.close_code, len(writer.received(Kind.SYNC_REQUEST)), agent.stored) == (close_code, requests, [])


def test_a_deletion_drops_the_edits_that_are_being_measured(agent, shallow):
    agent.join()
    edits = [agent.loop.create_task(agent.room.edit_measured(parse(WIDE))) for _ in range(2)]
    agent.wait(THREAD_S / 2)
    agent.do(agent.room.on_deleted)
    agent.wait(1)
    assert ([edit.result() for edit in edits], agent.stored) == ([False, False], [])


def test_a_client_may_leave_while_its_edit_is_parsed(agent):
    writer = agent.join()
    writer.send_bytes(message_of(70 * KIB))
    writer.leave()
    agent.wait(1)
    assert (agent.hub.receiving, agent.room.clients, agent.stored) == ({}, set(), [])


# -- closing


@pytest.mark.parametrize(
    "data",
    [client_frame(b"hello", TEXT), client_frame(b"\x09"), client_frame(encode(Kind.UPDATE, EMPTY * 9000))],
    ids=["text", "unknown", "large"],
)
def test_a_malformed_message_closes_only_its_sender(agent, data):
    sender, other = agent.join(), agent.join()
    sender.send_bytes(data + client_frame(encode(Kind.UPDATE, A)))
    agent.wait(1)
    assert (sender.close_code, other.close_code, agent.stored, agent.hub.stats.closes) == (4400, None, [], {4400: 1})


def test_a_client_is_pinged_every_15_seconds_and_closed_after_a_silent_minute(agent):
    silent, alive = agent.join(), agent.join()
    for elapsed_s, pings in [(14.5, 0), (15.5, 1), (59.5, 3)]:
        agent.wait_until(elapsed_s)
        alive.send_bytes(client_frame(b"", PONG))
        assert (silent.pings, silent.received(Kind.AWARENESS), silent.close_code) == (pings, [uints(0)] * pings, None)
    agent.wait(1)
    assert (silent.close_code, alive.close_code) == (4508, None)


def test_a_client_waits_at_most_a_minute_for_its_room(agent):
    agent.store.delay_s = 100
    client = agent.connect()
    agent.wait(61)
    assert (client.pings, client.close_code) == (3, 4508)


def test_a_client_has_30_seconds_to_read_the_close_frame(agent):
    client = agent.join()
    agent.do(client.socket.protocol.end)
    agent.wait(29.5)
    assert (client.close_code, client.socket.is_closed, agent.room.clients) == (1001, False, set())
    agent.wait(1)
    assert client.socket.is_closed


def stalled_reader(agent, spare_bytes):
    """A client that has stopped reading, and is nearly 1 MiB behind."""
    reader = agent.join()
    reader.socket.protocol.pause_writing()
    agent.do(agent.room.on_relayed, sized(MIB - spare_bytes, lambda update: len(frame(Kind.UPDATE, update)), client=2))
    return reader


@pytest.mark.parametrize(("spare_bytes", "close_code"), [(1, None), (0, None), (-1, 4508)])
def test_a_client_may_fall_1_mib_behind(agent, spare_bytes, close_code):
    reader = stalled_reader(agent, spare_bytes)
    assert (reader.close_code, not reader.received(Kind.UPDATE)) == (close_code, bool(close_code))


def test_a_client_that_keeps_reading_has_no_backlog(agent):
    agent.stored.append(sized(MIB + 1))
    reader = agent.join()
    agent.wait(1)
    reader.sync()
    assert (reader.close_code, len(reader.received(Kind.SYNC_RESPONSE))) == (None, 2)


@pytest.mark.parametrize(("has_caught_up", "close_code", "responses"), [(False, 4508, 1), (True, None, 2)])
def test_a_sync_counts_towards_the_backlog_until_the_client_catches_up(agent, has_caught_up, close_code, responses):
    reader = stalled_reader(agent, KIB)
    if has_caught_up:
        reader.socket.protocol.resume_writing()
    reader.sync()
    assert (reader.close_code, len(reader.received(Kind.SYNC_RESPONSE))) == (close_code, responses)


@pytest.mark.parametrize(("spare_bytes", "close_code"), [(102, None), (101, 4508)])
def test_pongs_count_towards_the_backlog_but_messages_do_not(agent, spare_bytes, close_code):
    reader = stalled_reader(agent, spare_bytes)
    data = client_frame(bytes(100), PING) + client_frame(encode(Kind.UPDATE, EMPTY))
    reader.send_bytes(data[:-2])
    reader.send_bytes(data[-2:])
    assert reader.close_code == close_code


@pytest.mark.parametrize("code", [CloseCode.GOING_AWAY, CloseCode.UNAVAILABLE, CloseCode.FORBIDDEN])
def test_a_public_listener_conceals_only_the_cause_of_an_outage(agent, code):
    agent.server.conceal = lambda error: ApiError(error.status, error.code, f"error {error.status}")
    agent.store.error = RoomError(code, "the cause")
    assert agent.connect().body.endswith(b"error 503" if code == CloseCode.UNAVAILABLE else b"the cause")
