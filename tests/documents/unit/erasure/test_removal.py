"""Carrying out an erasure in one partition."""

from unittest.mock import Mock

import pytest
from msgspec.msgpack import decode, encode

from agent.documents.config import DocumentsConfig
from agent.documents.crdt import plain
from agent.documents.crdt.entries import Kind
from agent.documents.erasure import records, removal
from agent.documents.erasure.deletion import STEP_BYTES, STEP_EVENTS
from agent.documents.hooks import StorageHooks
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Write
from pilotfish import Update
from tests.documents.unit.erasure.stores import (
    HOME,
    LOG,
    OWN,
    TAVERN,
    Index,
    append,
    count_rows,
    damage,
    erase,
    finish,
    put,
    put_each,
    request_erasure,
    restart,
    run,
    setting,
    step,
)

LONG = ["secret"] * 3 * STEP_EVENTS
RECORD = DocumentKey(ERASURES, "ann")


class Listener(StorageHooks):
    def __init__(self):
        self.erased = []

    def on_erased(self, editor, key, entries, time):
        self.erased.append((key, len(entries), time))


def is_acknowledged(node):
    return run(node, lambda: records.erasure_state(node.store.replica(HOME), "ann")).done_at > 0


def erase_in_steps(node):
    """How many entries each transaction has removed."""
    before = count_rows(node, "entries")
    request_erasure(node)
    removed = [before - count_rows(node, "entries"), *finish(node, lambda: count_rows(node, "entries"))]
    assert count_rows(node, "entries") == count_rows(node, "changes") == 0
    return [number for number in removed if number]


def test_a_small_erasure_removes_exactly_the_subjects_data_at_once(node):
    for subject in ("", "abe", "ann", "bob"):
        put(node, OWN, subject, **{f"by_{subject}": "secret" if subject in ("", "ann") else "kept"})
        put(node, TAVERN, subject, **{f"by_{subject}": "secret" if subject == "ann" else "kept"})
    request_erasure(node)
    assert node.read(OWN) == {"by_abe": "kept", "by_bob": "kept"}
    assert node.read(TAVERN) == {"by_": "kept", "by_abe": "kept", "by_bob": "kept"}
    assert is_acknowledged(node)
    finish(node)
    assert count_rows(node, "changes") == 0


@pytest.mark.parametrize(("key", "subject"), [(OWN, ""), (TAVERN, "ann")], ids=["own", "shared"])
def test_a_long_log_is_erased_in_full_steps(node, key, subject):
    append(node, key, LONG, subject)
    assert erase_in_steps(node) == [STEP_EVENTS] * 3


def test_the_fields_beside_a_long_log_are_erased_too(node):
    append(node, TAVERN, LONG, "bob")
    assert node.write(TAVERN, Update().set("seat", 1).append("messages", "mine"), subject="ann")
    erase(node)
    assert node.read(TAVERN) == {"messages": LONG}


def test_large_events_are_erased_a_few_at_a_time(node):
    append(node, OWN, ["secret".ljust(STEP_BYTES // 3 - 1000)] * 9)
    assert erase_in_steps(node) == [3, 3, 3]


@pytest.mark.parametrize(("prefix", "subject"), [("ann", ""), (TAVERN.id, "ann")], ids=["own", "shared"])
def test_many_documents_are_erased_several_at_a_time(node, prefix, subject):
    put_each(node, [DocumentKey("chats", f"{prefix}/{number}") for number in range(40)], subject)
    assert 3 <= len(erase_in_steps(node)) <= 10


def test_the_size_of_short_documents_counts_towards_a_step(node):
    for number in range(6):
        append(node, DocumentKey("chats", f"ann/{number}"), LONG[: STEP_EVENTS // 2])
    assert erase_in_steps(node) == [STEP_EVENTS] * 3


def test_a_few_events_in_each_of_several_long_logs_share_a_step(node):
    for number in range(3):
        key = DocumentKey("chats", f"{TAVERN.id}/{number}")
        append(node, key, range(STEP_EVENTS), "bob")
        append(node, key, LONG[:10], "ann")
    assert erase_in_steps(node) == [30]


def test_an_erasure_is_acknowledged_only_once_the_data_is_gone(node):
    append(node, OWN, LONG)
    request_erasure(node)
    assert not is_acknowledged(node)
    finish(node)
    assert is_acknowledged(node)
    assert not restart(node).store.replica(HOME).erasing


@pytest.mark.parametrize("later", [1, STEP_EVENTS, 2 * STEP_EVENTS + 1])
def test_writes_after_the_request_are_spared(node, later):
    append(node, OWN, LONG[: STEP_EVENTS + 1])
    append(node, TAVERN, LONG[: STEP_EVENTS + 1], "ann")
    request_erasure(node)
    for key in (OWN, TAVERN):
        node.world.now += 1
        append(node, key, ["later"] * later, "ann")
    finish(node)
    assert node.read(OWN) == node.read(TAVERN) == {"messages": ["later"] * later}


@pytest.mark.parametrize("is_reversed", [False, True])
def test_many_later_writes_hide_no_data_in_whichever_order_rows_arrive(node, is_reversed):
    node.database.query(f"PRAGMA reverse_unordered_selects={is_reversed}")
    append(node, OWN, LONG)
    append(node, TAVERN, LONG, "ann")
    request_erasure(node)
    node.world.now += 1
    profile = DocumentKey("accounts", TAVERN.id)
    later = {f"field{number}": number for number in range(2 * STEP_EVENTS)}
    put(node, profile, "ann", **later)
    finish(node)
    assert count_rows(node, "entries") == 0
    assert node.read(profile) == later


def test_the_fields_beside_a_long_log_go_in_the_first_step(node):
    append(node, OWN, LONG)
    assert node.write(OWN, Update().set("title", "Diary").splice_text("draft", insert="Dear"))
    request_erasure(node)
    assert node.read(OWN).keys() == {"messages"}


def test_an_erasure_loads_several_documents_with_one_statement(node, monkeypatch):
    put_each(node, [DocumentKey("chats", f"ann/{number}") for number in range(7)])
    node.store.documents.clear()
    read_batch = Mock(wraps=node.database.read_batch)
    monkeypatch.setattr(node.database, "read_batch", read_batch)
    request_erasure(node)
    assert count_rows(node, "entries") == 0
    assert read_batch.call_count <= 2


def test_the_erasure_of_a_few_short_documents_ends_with_its_request(node):
    put_each(node, [OWN, TAVERN], "ann")
    request_erasure(node)
    assert not node.store.replica(HOME).erasing
    assert count_rows(node, "changes") == 0


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize(("key", "subject"), [(TAVERN, "ann"), (DocumentKey("chats", "ann/2"), "")], ids=["shared", "own"])
def test_an_increment_during_an_erasure_starts_a_new_share(node, key, subject, restarts):
    append(node, OWN, LONG)
    assert node.write(key, Update().increment("gold", 100), subject=subject)
    node.world.now += 1
    request_erasure(node)
    node.world.now += 1
    if restarts:
        node = restart(node)
    for _ in range(2):
        assert node.write(key, Update().increment("gold", 1), subject=subject)
    finish(node)
    assert node.read(key) == {"gold": 2}


def test_a_first_increment_of_an_older_counter_during_an_erasure_is_spared(node):
    append(node, OWN, LONG)
    assert node.write(TAVERN, Update().increment("gold", 100), subject="bob")
    node.world.now += 1
    request_erasure(node)
    node.world.now += 1
    assert node.write(TAVERN, Update().increment("gold", 1), subject="ann")
    finish(node)
    assert node.read(TAVERN) == {"gold": 101}


@pytest.mark.parametrize(
    ("earlier", "update", "later"),
    [
        (100, Update().increment("field", 1), 1),
        (["secret"], Update().add("field", "new"), ["new"]),
        (["secret"], Update().append("field", "new"), ["new"]),
    ],
    ids=["counter", "set", "log"],
)
def test_a_plain_value_does_not_escape_an_erasure_by_changing_its_type(node, earlier, update, later):
    append(node, OWN, LONG)
    assert node.write(TAVERN, lambda editor: plain.put(editor, {"field": earlier}, {}), subject="ann")
    node.world.now += 1
    request_erasure(node)
    node.world.now += 1
    assert node.write(TAVERN, update, subject="ann")
    finish(node)
    assert node.read(TAVERN) == {"field": later}


def test_a_value_that_another_user_writes_back_during_an_erasure_is_erased(node):
    append(node, OWN, LONG)
    assert node.write(TAVERN, lambda editor: plain.put(editor, {"ann": "secret"}, {}), subject="ann")
    request_erasure(node)
    node.world.now += 1
    assert node.write(TAVERN, lambda editor: plain.put(editor, {"ann": "secret", "bob": "new"}, {}), subject="bob")
    finish(node)
    assert node.read(TAVERN) == {"bob": "new"}


@pytest.mark.parametrize("messages", [1, len(LONG)], ids=["in its first step", "later"])
def test_an_erasure_that_has_reached_the_log_removes_no_later_write_after_a_restart(node, messages):
    append(node, OWN, LONG[:messages])
    for number in range(2 * STEP_EVENTS):
        put(node, TAVERN, "ann", seat=number)
    put(node, TAVERN, "bob", guests=["bob"])
    request_erasure(node)
    while not records.erasure_state(node.store.replica(HOME), "ann").done_at:
        step(node)
    assert node.store.replica(HOME).erasing
    put(node, TAVERN, "ann", guests=["bob", "ann"])
    node = restart(node)
    finish(node)
    assert node.read(TAVERN) == {"guests": ["bob", "ann"]}


def test_a_write_in_the_same_millisecond_as_the_request_is_spared(node):
    append(node, OWN, LONG)
    request_erasure(node)
    put(node, TAVERN, "ann", seat=1)
    finish(node)
    assert node.read(TAVERN) == {"seat": 1}


@pytest.mark.parametrize("restarts", [False, True])
def test_later_writes_that_carry_earlier_data_are_erased(node, restarts):
    append(node, OWN, LONG)
    assert node.write(TAVERN, lambda editor: editor.append(LOG, "secret", "m"), subject="ann")
    put(node, TAVERN, "ann", guests=["secret"])
    node.world.now += 1
    request_erasure(node)
    node.world.now += 1
    if restarts:
        node = restart(node)

    def edit(editor):
        event = editor.document.find_event(LOG, "m")[0]
        editor.replace_event(event, "edited secret", "ann")

    assert node.write(TAVERN, edit)
    put(node, TAVERN, "bob", guests=["secret", "bob"])
    finish(node)
    assert node.read(TAVERN) == {"guests": ["bob"]}


def test_a_second_request_also_covers_what_was_written_since_the_first(node):
    append(node, OWN, LONG)
    request_erasure(node)
    node.world.now += 1
    put(node, TAVERN, "ann", text="secret")
    request_erasure(node)
    node = restart(node)
    finish(node)
    assert count_rows(node, "entries") == 0


def test_a_scrub_does_not_end_an_unfinished_erasure(node):
    append(node, OWN, LONG)
    request_erasure(node)
    run(node, lambda: removal.scrub_log(node.store.replica(HOME), "ann"))
    finish(node)
    assert count_rows(node, "entries") == 0


def test_an_erasure_that_starts_again_is_not_acknowledged_twice(node):
    put(node, OWN, text="secret")
    request_erasure(node)
    replica = node.store.replica(HOME)
    before = replica.clock(ERASURES)
    run(node, lambda: removal.carry_out(replica, "ann", {}))
    assert replica.clock(ERASURES) == before


def test_each_of_many_requests_is_acknowledged(node):
    for _ in range(7):
        node.world.now += 1
        request_erasure(node)
        state = run(node, lambda: records.erasure_state(node.store.replica(HOME), "ann"))
        assert state.done_at == node.world.now


def test_a_request_from_before_the_store_existed_only_scrubs_its_log(node):
    put(node, OWN, "ann", text="secret")
    put(node, OWN, "ann", text="current")
    replica = node.store.replica(HOME)
    request = records.ErasureRequest(node.store.created - 1, ["another lineage"])
    run(node, lambda: replica.write(RECORD, Write(setting("request", request))))
    run(node, lambda: removal.carry_out(replica, "ann", {}))
    assert node.read(OWN) == {"text": "current"}
    assert count_rows(node, "changes") == 0


def test_applications_learn_of_each_change_that_erases(node, monkeypatch):
    monkeypatch.setattr(removal, "REMOVES_PER_CHANGE", 3)
    append(node, OWN, range(8))
    listener = Listener()
    node.store.extensions = [listener]
    erase(node)
    assert listener.erased == [(OWN, count, node.world.now) for count in (3, 3, 2)]
    assert node.read(OWN) == {}


def test_an_application_may_add_to_an_erasure_beyond_the_size_limit(node):
    class Marker(StorageHooks):
        def on_erased(self, editor, key, entries, time):
            editor.put(Kind.REGISTER, ("erased",), "", b'"%b"' % (b"x" * 1000), editor.stamp)

    put(node, TAVERN, "ann", text="secret")
    node.store.replica(HOME).config = DocumentsConfig(document_bytes_max=500)
    node.store.extensions = [Marker()]
    erase(node)
    assert node.read(TAVERN).keys() == {"erased"}


def test_an_index_is_dropped_in_steps_before_the_events(node):
    append(node, OWN, LONG)
    index = Index(3)
    node.store.extensions = [index]
    request_erasure(node)
    step(node)
    assert (index.segments, count_rows(node, "entries")) == (1, len(LONG))


def test_only_the_subjects_damaged_rows_are_erased(node):
    put(node, OWN, title="broken secret", text="secret")
    put(node, TAVERN, "ann", title="broken secret", text="secret")
    for other in ("abe", "bob"):
        put(node, TAVERN, other, **{other: "broken kept"})
    for text in ("broken secret", "broken kept"):
        damage(node, text)
    erase(node)
    assert (count_rows(node, "entries"), count_rows(node, "entries", "kept")) == (0, 2)


def test_the_stored_cutoff_of_an_earlier_release_is_understood():
    stored = encode([[["origin", 1, 0]], 1.5, {"chats": {"origin": 7}}, 99, "origin"])
    expected = removal.Cutoff(requests=[("origin", 1, 0)], time=1.5, applied={"chats": {"origin": 7}}, stamp=99, origin="origin")
    assert decode(stored, type=removal.Cutoff) == expected
