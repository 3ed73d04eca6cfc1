"""JSON request bodies of the state API."""

from msgspec import UNSET, UnsetType

from agent.core.machine import commands as c
from agent.runtime.api.bodies import Body, Duration, Text


class SessionBody(Body):
    ttl: Duration = None
    window: int = 128


class LeaseBody(Body):
    ttl: Duration = None


class HoldBody(Body):
    """The request body for locks and elections."""

    lease: int = 0
    ttl: Duration = None
    owner: str = ""
    token: int = 0
    wait: Duration = None
    value: Text = None
    value_base64: Text = None


class BarrierBody(Body):
    lease: int = 0
    ttl: Duration = None
    owner: str = ""
    parties: int = 0
    wait: Duration = None


class CounterBody(Body):
    add: int | UnsetType = UNSET
    value: bool | UnsetType = UNSET


class Condition(Body):
    revision: int | None = None
    version: int | None = None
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
    lease: int = 0


class CompareBody(Body):
    key: Text = None
    key_base64: Text = None
    op: str = "="
    value: Text = None
    value_base64: Text = None
    revision: int | None = None
    create_revision: int | None = None
    version: int | None = None
    lease: int | None = None


class PutOp(Body):
    key: Text = None
    key_base64: Text = None
    value: Text = None
    value_base64: Text = None
    lease: int = 0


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
    limit: int = 0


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


NUMBERS = {
    "revision": c.MOD_REVISION,
    "create_revision": c.CREATE_REVISION,
    "version": c.VERSION,
    "lease": c.LEASE,
}
OPERATORS = {"=": c.EQUAL, "!=": c.UNEQUAL, "<": c.LESS, ">": c.GREATER}
