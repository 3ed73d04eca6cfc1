"""Recognizes what a turn does with its user's ledger, which an application may do with the grant of any one persona."""

import re
from typing import Final

from msgspec import MsgspecError
from msgspec.json import Decoder

from agent.documents.api.endpoints import TTL
from agent.documents.crdt.operations import DocumentUpdate, Increment, Operation
from agent.documents.stored_names import MODEL_USAGE
from agent.runtime.api.call import Call

_MONTH: Final = re.compile(rb"%b/([^/]+)/[0-9]{4}-[0-9]{2}" % MODEL_USAGE.encode())
_decode_update = Decoder(DocumentUpdate).decode


def _adds(operation: Operation) -> bool:
    return isinstance(operation, Increment) and operation.by >= 0 and operation.max is None


def is_ledger_use(handler: str, call: Call) -> bool:
    """Whether the request reads one month for a plan, or adds to it. Such a caller can never lower or delete what a user has cost."""
    month = _MONTH.fullmatch(call.plan.name)
    if month is None:
        return False
    if handler == "documents.get":
        return True
    if handler != "documents.update" or TTL.name in call.plan.parameters:
        return False
    try:
        update = _decode_update(call.body)
    except MsgspecError:
        return False
    return update.subject.encode() == month[1] and all(map(_adds, update.operations))
