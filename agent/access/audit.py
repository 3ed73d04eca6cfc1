"""Records administrative changes and denials in the agent's log. With `access.audit`, they and ordinary requests go to the trail.

Records name their target, but hold no credentials or values.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from agent.access.readers import returns_data, users_in
from agent.access.targets import target_of, target_of_document
from agent.core.access import Operation
from agent.core.http.head import RequestHead
from agent.fleet.coordinator.access_control import ANONYMOUS, Caller
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint, operation_of
from agent.runtime.api.errors import ApiError
from agent.runtime.api.guard import peer_of
from agent.runtime.log import Logger

if TYPE_CHECKING:
    from agent.access.trail import AuditTrail

DENIALS_PER_S_MAX: Final = 50
"""For each caller, and for all browsers together. Further denials are only counted, so that a flood cannot displace other records."""
_TURNS: Final = ("POST /v1/chat/completions", "POST /v1/responses", "POST /v1/messages")
_JOIN_ROOM: Final = "GET /v1/rooms/{name}"
_BROWSER: Final = "user token"
POLL_S: Final = 0.02
"""How often audited requests are checked for a response. A callback would cost every other request time."""
READ_FOLLOWED_S: Final = 1.0
"""An ordinary read is recorded without a status after this long. Checking every long poll would cost time for each waiting user."""


def _is_administrative(call: Call) -> bool:
    endpoint: Endpoint[Any] | None = call.plan.route.endpoint
    return endpoint is None or endpoint.access is None or endpoint.is_audited


class _Followed(NamedTuple):
    """An allowed request that is waiting for its response."""

    caller: Caller
    peer: str
    call: Call
    began: float
    """A Unix time."""
    is_logged: bool

    def is_due(self, now: float) -> bool:
        is_ordinary_read = not self.is_logged and operation_of(self.call) == "read"
        return self.call.answered or (is_ordinary_read and now - self.began > READ_FOLLOWED_S)


def _record(decision: str, caller: Caller, peer: str, action: str, target: dict[str, str] | None, status: int | None) -> dict[str, Any]:
    """The record's `target` has only what the request itself names."""
    named = dict(target or {})
    implied = {"owner": named.pop("owner")} if "owner" in named else {}
    return {"decision": decision, "caller": caller.name, "peer": peer, "action": action, "target": named, **implied, "status": status}


def _add_users(record: dict[str, Any], response: bytes) -> None:
    if users := users_in(response):
        record["users"] = users


def _request_line(head: RequestHead) -> str:
    """Without the query, which may hold a token."""
    path = head.target.partition(b"?")[0]
    return (head.method + b" " + path)[:200].decode(errors="backslashreplace")


def _user(name: str) -> Caller:
    return Caller(f"user {name}" if name else ANONYMOUS.name, "", _BROWSER)


class AuditLog:
    """Also implements `UserAudit`."""

    def __init__(self, log: Logger, trail: AuditTrail | None = None, default_user: str = "") -> None:
        self._default_user = default_user
        self.trail = trail
        self.denials = 0
        self._log = log
        self._second = 0
        self._in_second: Counter[str] = Counter()
        self._unanswered: list[_Followed] = []

    def allowed(self, caller: Caller, peer: str, action: str, status: int | None) -> None:
        """Record a request to the admin API."""
        record = _record("allowed", caller, peer, action, None, status)
        self._log.info("audit", **record)
        self._add_to_trail(record, time.time())

    def covers(self, call: Call) -> bool:
        """Whether to `follow` an allowed request to the application API."""
        return _is_administrative(call) or self.covers_operation(operation_of(call))

    def covers_operation(self, operation: Operation) -> bool:
        if self.trail is None or self.trail.requests == "admin":
            return False
        return self.trail.requests == "all" or operation == "write"

    def admitted(self, caller: Caller, peer: str, action: str, target: dict[str, str]) -> None:
        """Add something allowed to the trail, without waiting for its outcome."""
        self._add_to_trail(_record("allowed", caller, peer, action, target, None), time.time())

    def admitted_read(self, caller: Caller, peer: str, action: str, target: dict[str, str]) -> Callable[[bytes], None]:
        """Return a function that adds a member's read to the trail, with the users in the given response."""
        record = _record("allowed", caller, peer, action, target, None)
        began = time.time()

        def finish(response: bytes) -> None:
            _add_users(record, response)
            self._add_to_trail(record, began)

        return finish

    def follow(self, caller: Caller, peer: str, call: Call, *, may_log: bool = True) -> None:
        """Record an allowed request with its response's status, which is None if the client leaves first."""
        self._wait_for(_Followed(caller, peer, call, time.time(), may_log and _is_administrative(call)))

    def _wait_for(self, followed: _Followed) -> None:
        if not self._unanswered:
            asyncio.get_running_loop().call_later(POLL_S, self.flush)
        self._unanswered.append(followed)

    def flush(self, *, everything: bool = False) -> None:
        waiting, self._unanswered = self._unanswered, []
        now = time.time()
        for followed in waiting:
            if everything or followed.is_due(now):
                self._finish(followed)
            else:
                self._wait_for(followed)

    def _finish(self, followed: _Followed) -> None:
        call = followed.call
        status = int(call.output[9:12]) if call.output else None
        target = target_of(call)
        if call.plan.route.label in _TURNS:
            self._name_chatting_user(target, followed.caller)
        record = _record("allowed", followed.caller, followed.peer, call.plan.route.label, target, status)
        if followed.is_logged:
            self._log.info("audit", **record)
        if self.trail is not None and call.output and returns_data(record["action"]):
            _add_users(record, call.output.partition(b"\r\n\r\n")[2])
        self._add_to_trail(record, followed.began)

    def _name_chatting_user(self, target: dict[str, str], caller: Caller) -> None:
        """A user token overrides the user that a completion names, and `completions.default_user` stands in for none."""
        if caller.by == _BROWSER:
            target["user"] = caller.name.removeprefix("user ")
        elif self._default_user:
            target.setdefault("user", self._default_user)

    def denied(
        self, caller: Caller, peer: str, action: str, error: ApiError, target: dict[str, str] | None = None, *, is_enforced: bool = True
    ) -> None:
        """Browsers' denials, which anyone on the internet can cause, have their own metric and go only to the trail."""
        is_browser = caller.by == _BROWSER
        if is_enforced and not is_browser:
            self.denials += 1
        if (second := int(time.monotonic())) != self._second:
            self._second = second
            self._in_second.clear()
        source = _BROWSER if is_browser else caller.name
        self._in_second[source] += 1
        if self._in_second[source] > DENIALS_PER_S_MAX:
            return
        decision = "denied" if is_enforced else "would_deny"
        record = {**_record(decision, caller, peer, action, target, error.status), "reason": error.detail}
        if not is_browser:
            self._log.warning("audit", **record)
        self._add_to_trail(record, time.time())

    def user_allowed(self, user: str, call: Call) -> None:
        """The browser listener writes its own log lines."""
        if self.covers(call):
            self.follow(_user(user), peer_of(call), call, may_log=False)

    def user_denied(self, user: str, call: Call, error: ApiError) -> None:
        action = call.plan.route.label or f"{call.plan.method} (unlisted route)"
        self.denied(_user(user), peer_of(call), action, error, target_of(call))

    def head_denied(self, head: RequestHead, error: ApiError) -> None:
        self.denied(_user(""), "", _request_line(head), error)

    def room_joined(self, user: str, peer: str, room: str, refusal: ApiError | None = None) -> None:
        target = target_of_document(f"rooms/{room}".encode()) | {"name": room}
        if refusal is not None:
            self.denied(_user(user), peer, _JOIN_ROOM, refusal, target)
        elif self.covers_operation("write"):
            self.admitted(_user(user), peer, _JOIN_ROOM, target)

    def _add_to_trail(self, record: dict[str, Any], at: float) -> None:
        if self.trail is not None:
            self.trail.add(record, at)
