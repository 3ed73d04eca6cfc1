"""A conversation's watch shows pushed edits only if they are all that has changed."""

import json
from unittest.mock import Mock

import pytest

from agent.core.clocks.session_token import decode_token, encode_token
from agent.documents.api.watch_pages import Page
from agent.documents.api.watches import NOTICES_MAX, Interest
from agent.documents.changes.subscriptions import Notice, Topic
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.edits import Edit
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.watchers import ConversationWatcher, PersonaWatcher
from tests.documents.unit.store.test_watches import request as watch_request

ORIGIN = "0123456789ab00"
OTHER = "ba987654321000"
TOPIC = Topic("personas", "chat", is_prefix=False)
CURSOR = encode_token("c", {ORIGIN: 1})


def new_message(number):
    sequence = number + 2
    value = json.dumps({"id": str(number), "author": "ann", "content": "hello", "time": 1.0}).encode()
    entry = Entry((ORIGIN, sequence, 0), Kind.LOG, MESSAGES, str(number), value, sequence, sequence)
    return Notice(TOPIC, {}, [Edit(ORIGIN, sequence, [entry], [])])


def deletion(number, sequence):
    return Notice(TOPIC, {}, [Edit(ORIGIN, sequence, [], [str(number)])])


def request(session="", **parameters):
    return Mock(parameters=parameters, text={"after": CURSOR, "session": session}.get)


def watcher_after(notices, **page):
    """It has read an empty page, and then received the notices."""
    stream = Mock()
    watcher = ConversationWatcher([stream], (Interest(0, TOPIC),))
    _, on_notice = stream.add.call_args.args
    watcher.end_read(request(), Page(CURSOR, **{"consistency": "causal", **page}))
    for notice in notices:
        on_notice(0, notice)
    return watcher


def pushed(watcher, **parameters):
    """The page that its next request gets. None if the request goes to the owner."""
    live = Mock()
    if not watcher.park(live, request(**parameters)):
        return None
    body, _ = live.push.call_args.args
    return json.loads(body)


def numbers_in(page):
    return [int(message["id"]) for message in page["messages"]]


def test_a_slow_client_gets_every_waiting_message():
    page = pushed(watcher_after(map(new_message, range(NOTICES_MAX))))
    assert numbers_in(page) == list(range(NOTICES_MAX))


def test_a_client_that_falls_further_behind_reads_from_the_owner():
    assert pushed(watcher_after(map(new_message, range(NOTICES_MAX + 1)))) is None


def test_a_page_leaves_out_what_was_read_or_has_been_deleted():
    edits = [edit for number in range(-2, 2) for edit in new_message(number).edits]
    page = pushed(watcher_after([Notice(TOPIC, {OTHER: 7}, edits), deletion(0, 4)]))
    assert numbers_in(page) == [1]
    assert (page["deleted"], page["reset"], page["degraded"]) == (["0"], False, False)
    assert decode_token("c", page["cursor"]) == {ORIGIN: 4, OTHER: 7}


@pytest.mark.parametrize(
    "edits",
    [
        pytest.param(None, id="not listed"),
        pytest.param([Edit(OTHER, 9, [], ["0"])], id="from an unknown origin"),
        pytest.param([Edit(ORIGIN, 9, [Mock(path=("title",))], [])], id="not about messages"),
        pytest.param([Edit(ORIGIN, 9, [Mock(path=("branches",))], [])], id="about branches"),
    ],
)
def test_only_the_owner_can_tell_what_other_edits_mean(edits):
    assert pushed(watcher_after([new_message(0), Notice(TOPIC, {}, edits)])) is None


@pytest.mark.parametrize(
    ("page", "parameters"), [({"consistency": "strong"}, {}), ({"degraded": True}, {}), ({"more": True}, {}), ({}, {"level": b"strong"})]
)
def test_pushed_edits_continue_only_a_complete_local_read(page, parameters):
    assert pushed(watcher_after([new_message(0)], **page), **parameters) is None


@pytest.mark.parametrize(
    ("required", "is_pushed"), [({ORIGIN: 1}, True), ({ORIGIN: 2}, True), ({ORIGIN: 3}, False), ({OTHER: 5}, True), ({OTHER: 6}, False)]
)
def test_a_page_is_pushed_only_if_the_replica_has_the_clients_session(required, is_pushed):
    watcher = watcher_after([new_message(0)], session=encode_token("personas", {OTHER: 5}))
    page = pushed(watcher, session=encode_token("personas", required))
    if is_pushed:
        assert decode_token("personas", page["session"]) == required | {ORIGIN: 2}
    else:
        assert page is None


def test_the_owner_judges_a_malformed_session():
    assert pushed(watcher_after([new_message(0)]), session="?") is None


def test_a_read_skips_other_users_changes_up_to_the_first_notice():
    notices = [Notice(TOPIC, {ORIGIN: 50, OTHER: 9}), Notice(TOPIC, {ORIGIN: 70})]
    assert decode_token("c", watcher_after(notices).begin_read(CURSOR)) == {ORIGIN: 50}
    assert watcher_after(notices).begin_read("another") == "another"


def test_a_read_skips_nothing_of_an_origin_that_the_notice_lacks():
    watcher = watcher_after([Notice(TOPIC, {ORIGIN: 50})])
    watcher.end_read(request(), Page(encode_token("c", {ORIGIN: 1, OTHER: 0})))
    assert decode_token("c", watcher.begin_read(CURSOR)) == {ORIGIN: 50, OTHER: 0}


def test_a_session_from_an_unknown_origin_goes_to_the_owner():
    watcher = watcher_after([new_message(0)], session=encode_token("personas", {ORIGIN: 1}))
    assert pushed(watcher, session=encode_token("personas", {OTHER: 1})) is None


@pytest.mark.parametrize(("entries", "is_pushed"), [(16, True), (17, False)])
def test_the_owner_shortens_a_long_session(entries, is_pushed):
    session = encode_token("personas", {f"{number:012x}00": 1 for number in range(entries - 1)})
    assert bool(pushed(watcher_after([new_message(0)], session=session), session=session)) == is_pushed


def test_messages_that_overflow_during_a_read_are_read_again():
    watcher = watcher_after(map(new_message, range(NOTICES_MAX + 1)))
    watcher.end_read(request(), Page(CURSOR, consistency="causal"))
    assert pushed(watcher) is None


def test_a_parked_watch_gets_each_message_once_and_reads_only_when_it_cannot_be_pushed():
    stream, live = Mock(), Mock()
    watcher = ConversationWatcher([stream], (Interest(0, TOPIC),))
    watcher.end_read(request(), Page(CURSOR, consistency="eventual"))
    assert watcher.park(live, request())
    _, on_notice = stream.add.call_args.args
    for number in range(3):
        live.can_push = number < 2
        on_notice(0, new_message(number))
    assert [numbers_in(json.loads(call.args[0])) for call in live.push.call_args_list] == [[0], [1]]
    live.wake.assert_called_once()


@pytest.mark.parametrize("collection", [b"notes", b"personas", b"quests"])
def test_only_a_personas_documents_are_watched_in_every_partition(collection):
    interests = PersonaWatcher.interests_of(watch_request(collection, prefix=b"mira/"))
    expected = range(PARTITIONS) if collection == b"personas" else [partition_of("mira")]
    assert [interest.partition for interest in interests] == list(expected)


def test_a_conversation_is_watched_in_its_users_partition():
    topic = Topic("personas", "mira/conversations/ann/1", is_prefix=False)
    interests = ConversationWatcher.interests_of(watch_request(b"mira", conversation=b"ann/1"))
    assert interests == (Interest(partition_of("ann"), topic),)
