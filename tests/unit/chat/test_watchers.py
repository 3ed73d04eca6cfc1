"""A conversation's watch shows pushed edits only if they are all that has changed."""

import json
from unittest.mock import Mock

import pytest

from agent.chat.conversations.conversation_model import MESSAGES
from agent.chat.watchers import ConversationWatcher
from agent.core.clocks.session_token import decode_token, encode_token
from agent.core.crdt.entries import Entry, Kind
from agent.documents.api.watches import NOTICES_MAX, Interest, Page
from agent.documents.changes.subscriptions import Notice, Topic
from agent.documents.edits import Edit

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
