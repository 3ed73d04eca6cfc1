"""Serves `GET /v1/users/USER/usage`, on any agent that has `documents`."""

import re
from collections.abc import Iterator
from typing import Final

from agent.core.access import RequiredGrant
from agent.documents.interface.routes import path_name
from agent.documents.keys import check_name
from agent.documents.stored_names import MODEL_USAGE
from agent.roleplay.chat.usage.ledger import Ledger, by_month
from agent.roleplay.chat.usage.model import UsageReport
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint, Parameter
from agent.runtime.api.errors import bad
from agent.runtime.api.typed import typed_api

_MONTH: Final = re.compile(r"[0-9]{4}-(?:0[1-9]|1[0-2])")


def _read_ledger(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents", "read", b"%b/%b/" % (MODEL_USAGE.encode(), call.plan.name))


async def _report(ledger: Ledger, call: Call) -> UsageReport:
    user = check_name("user", path_name(call))
    period = call.plan.text("by") or "day"
    month = call.plan.text("month")
    if "/" in user:
        raise bad("user", user, "a name without a slash")
    if period not in ("day", "month"):
        raise bad("by", period, "day or month")
    if month and not _MONTH.fullmatch(month):
        raise bad("month", month, "a year and a month, such as 2026-03")
    days = await ledger.days(user, month, call.plan.timeout_s)
    return UsageReport(days if period == "day" else by_month(days))


API: Final = typed_api(
    Endpoint(
        "GET",
        "users/{name}/usage",
        _report,
        summary="Read the tokens that a user's turns have cost",
        query=(Parameter("by", "`day` (the default) or `month`"), Parameter("month", "Only this month, such as `2026-03`")),
        response=UsageReport,
        access=_read_ledger,
    ),
    name="The user's ID",
)
"""Its owner is a `Ledger`."""
