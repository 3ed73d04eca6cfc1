"""Serves `/v1/users/USER/usage`, on any agent that has `documents`."""

import re
import time
from collections.abc import Iterator
from typing import Final

from msgspec.structs import asdict

from agent.core.access import RequiredGrant
from agent.documents.interface.routes import STARTED, path_name
from agent.documents.interface.subjects import Start
from agent.documents.keys import check_name
from agent.documents.stored_names import MODEL_USAGE
from agent.roleplay.chat.usage.ledger import Ledger, by_month
from agent.roleplay.chat.usage.model import Charge, CountedTokens, ReportedUsage, UsageReport
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint, Parameter
from agent.runtime.api.errors import bad
from agent.runtime.api.typed import typed_api

_MONTH: Final = re.compile(r"[0-9]{4}-(?:0[1-9]|1[0-2])")


def _read_ledger(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents", "read", b"%b/%b/" % (MODEL_USAGE.encode(), call.plan.name))


def _write_ledger(call: Call) -> Iterator[RequiredGrant]:
    yield RequiredGrant("documents", "write", b"%b/%b/" % (MODEL_USAGE.encode(), call.plan.name))


def _user_of(call: Call) -> str:
    user = check_name("user", path_name(call))
    if "/" in user:
        raise bad("user", user, "a name without a slash")
    return user


async def _add(ledger: Ledger, call: Call, reported: ReportedUsage) -> CountedTokens:
    charge = Charge.of(asdict(reported))
    if charge is None:
        raise bad("usage", ", ".join(reported.usage), "whole numbers of input and output tokens, as a provider names them")
    started_at = Start.of(call.plan).for_erasures / 1000 or time.time()
    await ledger.record(_user_of(call), charge, started_at, call.plan.timeout_s)
    return CountedTokens(charge.input_tokens, charge.output_tokens)


async def _report(ledger: Ledger, call: Call) -> UsageReport:
    user = _user_of(call)
    period = call.plan.text("by") or "day"
    month = call.plan.text("month")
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
    Endpoint(
        "POST",
        "users/{name}/usage",
        _add,
        summary="Add a model call that has no stored reply to a user's ledger",
        query=(STARTED,),
        body=ReportedUsage,
        response=CountedTokens,
        access=_write_ledger,
    ),
    name="The user's ID",
)
"""Its owner is a `Ledger`."""
