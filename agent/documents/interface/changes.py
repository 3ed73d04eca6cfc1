"""Follows documents from any agent, also one without a store.

A `ChangeStream` carries a `Notice` for each commit to a subscribed `Topic`. After a gap or a change of owner, the subscriber must read the
document again. `Broadcasts` reach a document's subscribers in every region. They are not stored, and may be lost.
"""

from agent.documents.changes.broadcasts import Broadcasts
from agent.documents.changes.progress import delivered_by_webhook, delivered_entries
from agent.documents.changes.streams import ChangeStream, ChangeStreams
from agent.documents.changes.subscriptions import Notice, Topic
