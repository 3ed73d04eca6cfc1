"""What a job on the storage thread works with. `DocumentService.on_replica` and `transact` queue one.

A job receives the `Replica` of one partition, and may block. Its `Need` names what it will read, so that one statement loads that for the
whole batch. Only a job of `Phase.WRITE` may write, and all its writes commit together. A job must be short, since the others wait for it:
a long one raises `UnfinishedError`, and runs again in the next batch.
"""

from agent.documents.cache import DocumentCache
from agent.documents.damage import DAMAGE
from agent.documents.engine.jobs import Phase, UnfinishedError
from agent.documents.queries import PREFETCH_DOCUMENTS
from agent.documents.replica import Replica, Write, decode_entry
from agent.documents.store import Need
