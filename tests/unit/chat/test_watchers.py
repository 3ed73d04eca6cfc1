"""A conversation's watch shows pushed edits only if they are all that has changed."""

import json
from unittest.mock import Mock

from agent.chat.conversations.conversation_model import MESSAGES
from agent.chat.watchers import ConversationWatcher
from agent.core.clocks.session_token import encode_token
from agent.core.crdt.entries import Entry, Kind
from agent.documents.api.watches import NOTICES_MAX, Interest, Page
from agent.documents.changes.subscriptions import Notice, Topic
from agent.documents.edits import Edit

ORIGIN = "0123456789ab00"
TOPIC = Topic("personas", "chat", is_prefix=False)
CURSOR = encode_token("c", {ORIGIN: 1})


def new_message(number):
    sequence = number + 2
    value = json.dumps({"id": str(number), "author": "ann", "content": "hello", "time": 1.0}).encode()
    entry = Entry((ORIGIN, sequence, 0), Kind.LOG, MESSAGES, str(number), value, sequence, sequence)
    return Notice(TOPIC, {}, [Edit(ORIGIN, sequence, [entry], [])])


def pushed_to_slow_client(count):
    """The IDs that its next request gets after this many messages. None if the request goes to the owner."""
    stream = Mock()
    watcher = ConversationWatcher([stream], (Interest(0, TOPIC),))
    _, on_notice = stream.add.call_args.args
    plan = Mock(parameters={}, text={"after": CURSOR, "session": ""}.get)
    watcher.end_read(plan, Page(CURSOR, "causal"))
    for number in range(count):
        on_notice(0, new_message(number))
    live = Mock()
    if not watcher.park(live, plan):
        return None
    body, _ = live.push.call_args.args
    return [int(message["id"]) for message in json.loads(body)["messages"]]


def test_a_slow_client_gets_every_waiting_message():
    assert pushed_to_slow_client(NOTICES_MAX) == list(range(NOTICES_MAX))


def test_a_client_that_falls_further_behind_reads_from_the_owner():
    assert pushed_to_slow_client(NOTICES_MAX + 1) is None
