"""Refuses a write that began before a deletion or an erasure, and what others write about an erased user who has not returned.

It keeps no state of its own. A deletion's time is the stamp of its tombstone, and an erasure's is in the record that every partition
has. A return is noted in one partition's record, and the others look for it before they refuse a write.
"""

import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from itertools import accumulate
from typing import Final, NamedTuple
from urllib.parse import unquote

from agent.core.clocks.hybrid import physical_ms
from agent.documents import erased_fields
from agent.documents.api.requests import Requests
from agent.documents.api.subjects import HAS_WRITTEN, WrittenQuery
from agent.documents.crdt.editor import EditError
from agent.documents.engine.jobs import Phase
from agent.documents.erasure.ownership import owns
from agent.documents.erasure.recent import erased_since
from agent.documents.erasure.records import erasure_state, record_return
from agent.documents.keys import DocumentKey, persona_in
from agent.documents.replica import ERASURES, Replica
from agent.documents.subjects.revocation import token_user
from agent.runtime.api.errors import ApiError
from agent.runtime.api.plan import NUMBER_MAX, CallPlan, duration, parse_int

USER_ERASED: Final = "user_erased"
SYNC_S: Final = 5.0
_STARTED: Final = "pilotfish-started"


class Start(NamedTuple):
    """When the work behind a write began, in Unix milliseconds. 0: just now."""

    for_deletions: int = 0
    for_erasures: int = 0
    """The parameter `started_ms` sets only this. Its clients also send it after their own deletions."""
    for_erased_fields: int = 0
    """When the client last read the document, perhaps for other work. It counts only for a write without a start."""

    @classmethod
    def of(cls, plan: CallPlan) -> Start:
        """The header has a time that an agent has issued, or an age, so no browser's clock counts. Raises ApiError."""
        header = plan.sender.head.get(_STARTED.encode())
        if header is None and token_user(plan):
            forwarded_ms = plan.number(_STARTED, 0)  # the other parameters would be from a browser's clock
            return cls(forwarded_ms, forwarded_ms)
        if header is None:
            return cls(plan.number(_STARTED, 0), plan.number("started_ms", 0), plan.number("read_ms", 0))
        if header.isdigit():
            started_ms = parse_int("Pilotfish-Started", header)
        else:
            age_s = duration("Pilotfish-Started", header.decode("latin-1"), NUMBER_MAX)
            started_ms = max(int((time.time() - age_s) * 1000), 0) + 1
        return cls(started_ms, started_ms)

    def parameters(self) -> dict[str, bytes]:
        """Those that carry it to another agent."""
        times = {_STARTED: self.for_deletions, "started_ms": self.for_erasures}
        return {name: b"%d" % ms for name, ms in times.items() if ms}

    def check_deletion(self, deleted_ms: int, code: str = "deleted") -> None:
        if 0 < self.for_deletions <= deleted_ms:
            raise EditError(code, "this was deleted after the work behind the write began; new work may write it again")

    def check_document(self, key: DocumentKey, replica: Replica, code: str = "deleted") -> None:
        if self.for_deletions:
            self.check_deletion(physical_ms(replica.load(key).deletion_stamp), code)


def erased_owners(replica: Replica, key: DocumentKey) -> list[str]:
    """The owners of the whole document who have ever been erased. Blocks."""
    segments = key.id.split("/")
    names = {*accumulate(segments, "{}/{}".format), unquote(segments[0])}  # LangGraph's items escape their user's name
    return [name for name in names if erased_since(replica, name, 0.0) and owns(replica, name, key)]


class Fence:
    """Guards one write against erasures. `writers` are the users whose own write it is."""

    def __init__(self, requests: Requests, start: Start, writers: Collection[str]) -> None:
        self.start = start
        self._requests = requests
        self._writers = writers
        self._absent: tuple[int, str, float] | None = None
        """The partition that has refused the write, the erased user, and the erasure's time."""

    @classmethod
    def of(cls, requests: Requests, plan: CallPlan, writers: Collection[str] = ()) -> Fence:
        """A write with a user's token is that user's own."""
        token = token_user(plan)
        return cls(requests, Start.of(plan), [token] if token else writers)

    def check(self, subjects: Iterable[str], replica: Replica) -> None:
        """The guard of a write about these subjects."""
        erased = {name: erasure_state(replica, name) for name in subjects if name and erased_since(replica, name, 0.0)}
        for name, state in erased.items():
            # A read shows the data until this replica has carried the erasure out, which may be long after the request.
            is_removing = name in replica.erasing and state.done_at < state.requested_at
            if self.start.for_erasures and (is_removing or self.start.for_erasures <= max(state.requested_at, state.done_at) * 1000):
                raise EditError(USER_ERASED, f"{name} was erased after the work behind this write began")
        for name, state in erased.items():
            if not state.has_returned and not persona_in(name):
                self._absent = replica.partition, name, state.requested_at
                raise EditError(USER_ERASED, f"{name} has been erased; if they are back, store their own message or readmit them first")

    def check_document(self, key: DocumentKey, subject: str, value: object, replica: Replica) -> None:
        """The guard of a document's write. `value` is the body of a put or a patch, which may be a stale copy of a shared document."""
        self.check([subject] if subject else erased_owners(replica, key), replica)
        self.start.check_document(key, replica)
        fields = erased_fields.found_in(replica.load(key), value) if value else {}
        self.check({name for path, note in fields.items() if note.is_named_after_user for name in path}, replica)
        read_at = (self.start.for_erasures or self.start.for_erased_fields) / 1000
        if not read_at or all(note.time < read_at for note in fields.values()):
            return
        is_for_returned_user = subject and erasure_state(replica, subject).done_at >= read_at
        if not is_for_returned_user:
            raise EditError(USER_ERASED, "an erasure changed a field after the read that this write follows; read again first")

    async def run[T](self, write: Callable[[], Awaitable[T]], deadline: float) -> T:
        """Make a guarded write. Repeat it if its erased user is among its writers, or turns out to have returned."""
        while True:
            self._absent = None
            try:
                return await write()
            except ApiError as error:
                if error.code != USER_ERASED or self._absent is None:
                    raise
                partition, user, erased_at = self._absent
                if user not in self._writers and not await self._has_returned(user, erased_at, deadline):
                    raise
                await self._requests.service.on_replica(partition, partial(record_return, subject=user, erased_at=erased_at), Phase.WRITE)

    async def _has_returned(self, user: str, erased_at: float, deadline: float) -> bool:
        search = partial(self._requests.scatter, HAS_WRITTEN, partial(WrittenQuery, "personas", user, erased_at), deadline)
        if any(await search()):
            return True
        return await catch_up(self._requests, deadline) and any(await search())


async def catch_up(requests: Requests, deadline: float) -> bool:
    """Wait briefly for the erasures and returns that other replicas have stored so far. Returns whether there are other replicas."""
    since = requests.service.now()
    now = requests.loop.time()
    await requests.service.wait_for(lambda: not requests.status.unsynced(ERASURES, since), now + min(SYNC_S, (deadline - now) / 2))
    return bool(requests.service.replicas)
