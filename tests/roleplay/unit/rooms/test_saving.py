"""When a room's edits are saved and relayed, and what an agent does with the edits of other agents."""

from unittest.mock import Mock

import pytest

from agent.documents.yjs.messages import Kind
from agent.documents.yjs.update import EMPTY, merge, parse
from agent.features.rooms.feature import DocumentRoomStore
from agent.roleplay.rooms.interfaces import CloseCode, RoomError
from agent.roleplay.rooms.room import RelayedEdits
from tests.roleplay.unit.rooms.rig import THREAD_S, outage
from tests.roleplay.unit.rooms.updates import KIB, MIB, deletion, insertion, merged, sized, text_of, unsaved_bytes

A, B, C, D = (insertion(letter, clock=clock) for clock, letter in enumerate("abcd"))


def type_at(agent, writer, times):
    for clock, elapsed_s in enumerate(times):
        agent.wait_until(elapsed_s)
        writer.edit(insertion("x", clock=clock))


# -- local edits


def test_the_first_edit_after_a_pause_is_saved_at_once_and_later_ones_every_200_ms(agent):
    type_at(agent, agent.join(), [0.05, 0.1, 0.15, 0.3, 0.49, 0.7])
    agent.wait(1)
    assert agent.store.saved_at == [0.05, 0.2, 0.4, 0.6, 0.7]
    assert text_of(agent.stored) == "xxxxxx"
    assert (agent.room.saver.unsaved_bytes, agent.hub.stats.updates, agent.hub.stats.storage_errors) == (0, 6, 0)


def test_rooms_save_together(agent):
    type_at(agent, agent.join("inn"), [0.02, 0.04])
    type_at(agent, agent.join("mill"), [0.1, 0.12])
    agent.wait(1)
    assert agent.store.saved_at == [0.02, 0.1, 0.2, 0.2]


def test_an_edit_that_cannot_be_relayed_is_saved_at_once_but_only_once_in_200_ms(agent):
    agent.store.can_relay = False
    type_at(agent, agent.join(), [0.05, 0.15, 0.3, 0.35])
    agent.wait(1)
    assert agent.store.saved_at == [0.05, 0.2, 0.3, 0.4]


def test_a_repeated_edit_is_neither_saved_nor_sent_again(agent):
    writer = agent.join()
    for _ in range(2):
        writer.edit(A)
        agent.wait(1)
    assert agent.stored == agent.store.relayed == writer.received(Kind.UPDATE) == [A]


def test_edits_within_8_ms_are_relayed_together(agent):
    type_at(agent, agent.join(), [0.1, 0.103, 0.106])
    assert len(agent.store.relayed) == 1
    agent.wait_until(0.109)
    assert (len(agent.store.relayed), text_of(agent.store.relayed)) == (2, "xxx")


@pytest.mark.parametrize(("size", "is_relayed"), [(16 * KIB, True), (16 * KIB + 1, False)])
def test_only_storage_carries_edits_above_16_kib(agent, size, is_relayed):
    agent.join().edit(sized(size, unsaved_bytes))
    agent.wait(1)
    assert (bool(agent.store.relayed), len(agent.stored)) == (is_relayed, 1)


@pytest.mark.parametrize(("sizes", "batches"), [([MIB - 50, 50, 50], [2, 1]), ([MIB - 50, 51, 50], [1, 2]), ([MIB + 1, 50], [1, 1])])
def test_a_save_holds_up_to_1_mib_or_one_larger_edit(agent, sizes, batches):
    agent.join()
    edits = [parse(sized(size, unsaved_bytes, client)) for client, size in enumerate(sizes)]
    agent.do(lambda: list(map(agent.room.edit, edits)))
    agent.wait(1)
    assert [len(parse(update).runs) for update in agent.stored] == batches


# -- flushes and outages


@pytest.mark.parametrize("earlier", [[merged(A, B)], [A, B]], ids=len)
def test_a_flush_is_confirmed_only_when_the_edits_before_it_are_durable(agent, earlier):
    first, second = agent.join(), agent.join()
    first.edit(*earlier)
    agent.store.delay_s = 1
    agent.wait_until(1)
    for client, update in [(first, C), (second, D)]:
        client.edit(update)
        client.send(Kind.FLUSH, b"1")
    for elapsed_s, confirmed in [(1.9, []), (2.1, [first]), (3.5, [first, second])]:
        agent.wait_until(elapsed_s)
        assert [client for client in (first, second) if client.received(Kind.FLUSH)] == confirmed


def test_the_latest_flush_stands_for_those_that_waited_with_it(agent):
    writer = agent.join()
    writer.edit(A)
    writer.edit(B)
    writer.send(Kind.FLUSH, b"1", b"2", b"3")
    writer.edit(C)
    agent.wait(1)
    assert writer.received(Kind.FLUSH) == [b"1", b"3"]


def test_a_flush_waits_for_the_clients_offline_edits(agent):
    client = agent.connect()
    client.send(Kind.FLUSH, b"1")
    client.edit(A)
    agent.wait(1)
    assert client.received(Kind.FLUSH) == []
    client.send(Kind.SYNC_RESPONSE, EMPTY)
    assert client.received(Kind.FLUSH) == [b"1"]


def test_a_failed_save_is_retried_after_a_second_while_editing_goes_on(agent):
    writer, reader = agent.join(), agent.join()
    agent.store.error = outage()
    type_at(agent, writer, [0.1, 0.5])
    agent.wait()
    assert (reader.text, agent.hub.stats.storage_errors) == ("xx", 1)
    agent.store.error = None
    agent.wait(5)
    assert (agent.store.saved_at, text_of(agent.stored)) == ([1.1], "xx")


@pytest.mark.parametrize("code", [CloseCode.GOING_AWAY, CloseCode.FORBIDDEN, CloseCode.DELETED])
def test_a_save_that_can_never_succeed_closes_the_room(agent, code):
    writer, reader = agent.join(), agent.join()
    agent.store.error = RoomError(code, "refused")
    writer.edit(A)
    agent.store.error = None
    agent.wait(5)
    assert (writer.close_code, reader.close_code, agent.stored) == (code, code, [])


@pytest.mark.parametrize(("unsaved", "is_accepted"), [(99, True), (100, True), (101, False)])
def test_an_outage_keeps_at_most_a_rooms_size_in_memory(agent, unsaved, is_accepted):
    agent.configure(size_max=100)
    writer, reader = agent.join(), agent.join()
    agent.store.error = outage()
    writer.edit(sized(50, unsaved_bytes), sized(unsaved - 50, unsaved_bytes, client=3))
    agent.do(agent.room.on_relayed, insertion("r", client=2))
    writer.edit(deletion(0, 1))
    agent.wait()
    assert ("r" in reader.text, writer.close_code) == (is_accepted, None if is_accepted else 1013)


def test_a_deleted_room_drops_its_pending_edits_and_can_start_again(agent):
    writer = agent.join()
    type_at(agent, writer, [0.1, 0.103])
    agent.do(agent.room.on_relayed, insertion("r", client=2))
    agent.do(agent.room.on_deleted)
    agent.tick(10)
    agent.wait(1)
    assert (writer.close_code, agent.store.subscribers, agent.hub.rooms) == (4410, {}, {})
    assert text_of(agent.stored) == text_of(agent.store.relayed) == "x"
    assert agent.join().close_code is None


def test_a_relayed_edit_never_revives_a_deleted_room(agent):
    agent.join()
    agent.do(agent.room.on_relayed, A)
    agent.do(agent.room.on_deleted)
    agent.tick(10)
    assert agent.stored == []


@pytest.mark.parametrize(("delay_s", "saved"), [(4.5, [A]), (5.5, [])])
def test_a_stopping_agent_saves_for_five_seconds(agent, delay_s, saved):
    clients = [agent.join(), agent.join("mill")]
    agent.do(agent.room.on_relayed, A)
    agent.store.delay_s = delay_s
    agent.loop.run_until_complete(agent.hub.stop())
    agent.wait(5)
    assert agent.stored == saved
    assert [client.close_code for client in clients] == [1001, 1001]


# -- other agents' edits


@pytest.mark.parametrize(
    ("stored", "age_s", "saved"), [([], 2.9, []), ([], 3.1, [A]), ([A], 4, []), ([merged(A, B)], 4, []), ([B], 4, [A])]
)
def test_a_relayed_edit_is_saved_only_if_storage_lacks_it_for_three_seconds(agent, stored, age_s, saved):
    reader = agent.join()
    agent.do(agent.room.on_relayed, A)
    assert reader.text == "a"
    for update in stored:
        agent.do(agent.room.on_stored, update)
    agent.tick(age_s)
    assert (agent.stored, agent.store.relayed, reader.text) == (saved, [], text_of([A, *stored]))


def test_a_flush_saves_only_the_relayed_edits_that_applied(agent):
    client = agent.join()
    for update in (b"damaged", merged(A, C), D):
        agent.do(agent.room.on_relayed, update)
    client.send(Kind.FLUSH, b"1")
    assert agent.stored == [A]
    client.edit(B)
    assert agent.join().text == "ab"


def test_stored_updates_apply_in_any_order_and_a_damaged_one_is_skipped(agent):
    agent.stored.extend([C, b"damaged", A])
    reader = agent.join()
    assert (reader.text, agent.hub.stats.storage_errors) == ("a", 1)
    for update in (B, A, deletion(0, 1)):
        agent.do(agent.room.on_stored, update)
    agent.wait()
    assert reader.text == "bc"


def test_a_loading_room_keeps_stored_updates_and_drops_relayed_ones(agent):
    agent.stored.append(A)
    agent.store.delay_s = 1
    reader = agent.join()
    agent.do(agent.room.on_stored, B)
    agent.do(agent.room.on_relayed, insertion("r", client=2))
    assert reader.body == b""
    agent.wait(2)
    assert (reader.text, reader.received(Kind.UPDATE)) == ("ab", [])


@pytest.mark.parametrize(("size", "is_inline"), [(16 * KIB, True), (16 * KIB + 1, False)])
def test_a_large_stored_update_is_parsed_off_the_event_loop(agent, size, is_inline):
    agent.stored.append(sized(size, len))
    reader = agent.join()
    assert bool(reader.text) == is_inline
    agent.wait(THREAD_S)
    assert reader.text == text_of(agent.stored)


@pytest.mark.parametrize(
    ("relayed", "stored", "is_confirmed"),
    [
        ([B], [insertion("abcd")], True),
        ([B, C], [A, B, C], True),
        ([C], [A, C], True),
        ([B], [A, C], False),
        ([A, B, C], [B, C], False),
        ([A, B, C], [A, B], False),
        ([A, B, C], [A, C, D], False),
        ([A], [insertion("a", client=2)], False),
        ([deletion(5, 4)], [deletion(0, 20)], True),
        ([deletion(5, 4)], [deletion(5, 3)], False),
        ([deletion(5, 4), deletion(20, 1)], [deletion(5, 4)], False),
        ([A, deletion(0, 1)], [A, deletion(0, 1, client=2)], False),
    ],
)
def test_a_stored_update_confirms_only_the_edits_that_it_holds_in_full(relayed, stored, is_confirmed):
    edits = RelayedEdits()
    edits.add(b"edit", merge(map(parse, relayed)), 1000.0)
    edits.confirm(merge(map(parse, stored)))
    assert edits.take(received_before=1000.0) == []
    assert bool(edits) != is_confirmed


@pytest.mark.parametrize(("sent_in", "received_in", "delivered"), [(b"1", b"1", [A]), (b"1", b"2", []), (b"1", b"", []), (b"", b"", [])])
def test_an_edit_is_relayed_only_within_one_lifetime_of_the_rooms_content(sent_in, received_in, delivered):
    broadcasts, received = Mock(), []

    def store_in(lifetime):
        store = DocumentRoomStore(Mock(broadcasts=broadcasts, follow=lambda *arguments: Mock(lifetime=lifetime)))
        store.subscribe("inn", Mock(on_relayed=received.append))
        return store

    store_in(received_in)
    *_, on_broadcast = broadcasts.subscribe.call_args.args
    broadcasts.send = lambda collection, name, payload: on_broadcast(payload)
    assert store_in(sent_in).relay("inn", A) == bool(sent_in)
    assert received == delivered
