"""How an application takes part in the export and erasure of a subject, who is usually a user.

The store handles the documents themselves. An application that keeps data elsewhere registers an `ExternalStore`. One that writes for a
user token passes `guard_of` the request with the write, which refuses a token from before the user's erasure.
A `Fence` refuses late writes.
"""

from agent.documents.api.late_writes import Fence, Start, erased_owners
from agent.documents.erasure.recent import erased_since
from agent.documents.erasure.records import erasure_state
from agent.documents.hooks import Share
from agent.documents.subjects.erased_users import ErasedUsers
from agent.documents.subjects.external import Checkpoint, Due, ExternalStore, ExternalStores, Report
from agent.documents.subjects.revocation import guard_of, token_user
