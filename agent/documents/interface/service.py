"""The store of an agent that owns partitions, as the event loop sees it.

`DocumentService` reads and writes this agent's documents, and raises `NotOwnerError` for another's: the forwarder then repeats the whole
operation at the new owner. Each result is `Versioned`, and its version goes into the client's session token. After each commit, the
service has a new immutable `State`, and its `change_listeners` receive what has `Changed`. `Status` describes the other replicas.
"""

from agent.documents.config import DocumentsConfig
from agent.documents.edits import Edit
from agent.documents.engine.jobs import State
from agent.documents.queries import Rendered
from agent.documents.service import DocumentService, Versioned, check_collection
from agent.documents.stats import ReplicaStatus
from agent.documents.status import DISCOVERING, Status
from agent.documents.storage.formats import FORMAT
from agent.documents.store import Changed, NotOwnerError
