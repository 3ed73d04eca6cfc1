"""What lock, election and barrier requests share: a claim under a lease, which waits in the group until its turn."""

from typing import Final

from msgspec import Struct

from agent.consensus.interfaces import Done
from agent.consensus.machine import commands as c
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.bodies import BarrierBody, HoldBody
from agent.consensus.state.conditions import GONE, Condition
from agent.consensus.state.context import StateContext
from agent.consensus.state.errors import of_outcome, of_reason
from agent.consensus.state.kv import counted, ttl_of
from agent.consensus.state.waits import Wait
from agent.runtime.api.call import Call
from agent.runtime.api.errors import UNKNOWN, ApiError, bad

WAIT_S_MAX: Final = 3_600.0
COMMAND_S: Final = 5.0
KEEPS: Final = 3
"""Keep-alives per lease TTL while the request waits."""


def lease_of(call: Call, body: HoldBody | BarrierBody) -> tuple[int, int]:
    """Return (existing lease, 0), or (0, TTL in ms) for a new lease. Raises ApiError (400)."""
    lease = counted("lease", body.lease)
    if lease and body.ttl is not None:
        raise bad("lease", "ttl as well", "either lease or ttl")
    if body.ttl is not None:
        return 0, ttl_of(body.ttl)
    lease = lease or call.plan.sender.session
    if not lease:
        raise bad("lease", "nothing", "lease, or ttl, or a Pilotfish-Session")
    return lease, 0


def still_wanted() -> None:
    """A no-op `on_gone` callback. It keeps the outcome coming after a disconnect, so that the claim can be withdrawn."""


def _ignore_outcome(reason: str, outcome: Outcome | None) -> None:
    pass


class Claim:
    """A request from its submission until its response. A claim that times out, or whose client disconnects, is withdrawn.

    If the request created its lease, the client does not know the ID yet. The agent then renews the lease while it waits, and once more
    before it responds, so that the client starts with the full TTL.
    """

    def __init__(self, api: StateContext, call: Call, body: HoldBody | BarrierBody, wait_s: float) -> None:
        """Raises ApiError (400)."""
        self.api = api
        self.call = call
        self.name = call.plan.name
        self.owner = body.owner
        self.wait_s = wait_s
        self.lease, self.ttl_ms = lease_of(call, body)
        self._wait: Wait | None = None

    # -- for subclasses to implement

    def withdrawal(self) -> Struct:
        raise NotImplementedError

    def respond_granted(self, token: int) -> None:
        raise NotImplementedError

    def respond_timed_out(self) -> None:
        """Called once the claim is withdrawn."""
        raise NotImplementedError

    # -- waiting

    def wait_for(self, turn: Condition) -> None:
        self.call.on_gone = self.abandon
        self._wait = Wait(turn, self._on_turn)
        self.api.waits.add(self._wait, self.wait_s, self.time_out)
        self._schedule_keepalive()

    def abandon(self) -> None:
        if self._wait is not None:
            self.api.waits.drop(self._wait)
        self._submit(self.withdrawal(), _ignore_outcome)

    def time_out(self) -> None:
        def withdrawn(reason: str, outcome: Outcome | None) -> None:
            if reason:
                self._fail_unsettled(reason)
            else:
                self.respond_timed_out()

        self.call.on_gone = None
        self._submit(self.withdrawal(), withdrawn)

    def _on_turn(self, token: int) -> None:
        def renewed(reason: str, outcome: Outcome | None) -> None:
            if outcome is None:
                self.abandon()
                self._fail_unsettled(reason)
            elif outcome.error:
                self.call.fail(of_outcome(outcome))
            else:
                self.respond_granted(token)

        if token == GONE:
            self.call.fail(ApiError(404, "lease_not_found", "the lease ended, or another request cancelled the wait", "no"))
        elif self.ttl_ms:
            self._submit(c.LeaseKeep(self.lease), renewed)
        else:
            self.respond_granted(token)

    def _fail_unsettled(self, reason: str) -> None:
        """The claim is in the group, and may stay there until its lease ends."""
        error = of_reason(reason, command=True)
        self.call.fail(ApiError(error.status, error.code, error.detail, UNKNOWN))

    def _schedule_keepalive(self) -> None:
        if self.ttl_ms:
            self.api.loop.call_later(self.ttl_ms / 1000 / KEEPS, self._keep_alive)

    def _keep_alive(self) -> None:
        if self._wait is not None and not self._wait.is_over:
            self._submit(c.LeaseKeep(self.lease), _ignore_outcome)
            self._schedule_keepalive()

    def _submit(self, command: Struct, callback: Done) -> None:
        try:
            self.api.writes.submit_internal(encode_command(command), callback, COMMAND_S)
        except ApiError:
            callback("busy", None)
