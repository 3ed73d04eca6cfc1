"""Change webhooks: one replica follows the change feed and posts signed events.

`service` runs a `follower` for each webhook, collection and partition that this agent owns. The follower reads which documents have
changed, and starts one `Delivery` for each. A delivery builds `events` from the document's current state, not from the log, and hands
them to a `agent.documents.destinations` receiver. Nothing is queued, so a dead receiver costs no storage and erased data is not sent later.
For a search index, `Event.index_update` turns each event into entries to write and delete.

Followers record their `progress` in replicated documents. That is how another owner or region continues, and why events may repeat.

HTTP cannot fence a former sender: its delayed request may arrive after its successor's. A sender therefore remembers what it has sent
until it knows that it was not replaced. If it was, those documents are sent once more, so the last event shows the current state.
"""
