"""Runs an application's operations at the agent that owns a document, which may be this one.

An `Operation` is a name with the types of its request and response. Both are wire formats between releases, so they may only gain optional
fields. The owner registers a handler with `Forwarder.handle`. Any agent then uses `call` for one partition, or `scatter` for several.
A change of owner repeats the call, so a handler that writes needs an idempotency key. A `Notification` has no response, and may be lost.
A `RemoteCache` spares the call for data that all users share.
"""

from agent.documents.forwarding.forwarder import Forwarder, Notification, Operation
from agent.documents.forwarding.timeouts import timeout_error
from agent.documents.remote_cache import Fetched, RemoteCache, read_positions, settled_commit
