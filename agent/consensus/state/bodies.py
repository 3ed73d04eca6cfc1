"""JSON request bodies of the state API."""

from typing import Annotated

from msgspec import UNSET, UnsetType

from agent.consensus.machine import commands as c
from agent.core.schema import at_least, choice
from agent.runtime.api.bodies import Body, Duration, Text, Unsigned

NUMBERS = {
    "revision": c.MOD_REVISION,
    "create_revision": c.CREATE_REVISION,
    "version": c.VERSION,
    "lease": c.LEASE,
}
OPERATORS = {"=": c.EQUAL, "!=": c.UNEQUAL, "<": c.LESS, ">": c.GREATER}


class SessionBody(Body):
    ttl: Duration = None
    window: Annotated[int, at_least(1)] = 128


class LeaseBody(Body):
    ttl: Duration = None


class HoldBody(Body):
    """The request body for locks and elections."""

    lease: Unsigned = 0
    ttl: Duration = None
    owner: str = ""
    token: Unsigned = 0
    wait: Duration = None
    value: Text = None
    value_base64: Text = None


class BarrierBody(Body):
    lease: Unsigned = 0
    ttl: Duration = None
    owner: str = ""
    parties: Annotated[int, at_least(1)] = 0
    wait: Duration = None


class CounterBody(Body):
    add: int | UnsetType = UNSET
    value: bool | UnsetType = UNSET


class Condition(Body):
    revision: Unsigned | None = None
    version: Unsigned | None = None
    value: Text = None
    value_base64: Text = None
    absent: bool | None = None


class CasBody(Body, rename={"condition": "if"}):
    key: Text = None
    key_base64: Text = None
    value: Text = None
    value_base64: Text = None
    condition: Condition | None = None
    ttl: Duration = None
    lease: Unsigned = 0


class CompareBody(Body):
    key: Text = None
    key_base64: Text = None
    op: Annotated[str, choice(OPERATORS)] = "="
    value: Text = None
    value_base64: Text = None
    revision: Unsigned | None = None
    create_revision: Unsigned | None = None
    version: Unsigned | None = None
    lease: Unsigned | None = None


class PutOp(Body):
    key: Text = None
    key_base64: Text = None
    value: Text = None
    value_base64: Text = None
    lease: Unsigned = 0


class KeyOp(Body):
    key: Text = None
    key_base64: Text = None


class RangeOp(Body):
    prefix: Text = None
    prefix_base64: Text = None
    start: Text = None
    start_base64: Text = None
    end: Text = None
    end_base64: Text = None
    limit: Unsigned = 0


class OpBody(Body):
    put: PutOp | None = None
    get: KeyOp | None = None
    delete: KeyOp | None = None
    range: RangeOp | None = None


class TxnBody(Body, rename={"compares": "if", "otherwise": "else"}):
    compares: tuple[CompareBody, ...] = ()
    then: tuple[OpBody, ...] = ()
    otherwise: tuple[OpBody, ...] = ()


class WatchBody(RangeOp, kw_only=True):
    id: int
    key: Text = None
    key_base64: Text = None
    after: int | None = None
    values: bool = True


class CancelBody(Body):
    id: int


class SocketBody(Body):
    """A message on a WebSocket."""

    watch: WatchBody | None = None
    cancel: CancelBody | None = None
