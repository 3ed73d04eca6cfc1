"""Adds to a user's ledger, and reads it."""

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Final

from msgspec import MsgspecError, Struct

from agent.documents.stored_names import MODEL_USAGE
from agent.roleplay.chat.personas.model import Metadata
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.roleplay.chat.usage.model import Charge, UsageRow
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

CHARGE_TIMEOUT_S: Final = 60.0
"""A charge outlasts a change of owner."""
RETRY_S: Final = 5.0
WARNING_INTERVAL_S: Final = 60.0
PAGE_MONTHS: Final = 100
_COUNTERS: Final = UsageRow.__struct_fields__[2:]
_TEMPORARY: Final = (429, 503, 504, 507)

type _Amounts = Counter[tuple[str, ...]]
"""By the counter's path in a month's document."""


class _Month(Struct):
    days: dict[str, dict[str, dict[str, float]]] = {}
    """By day of the month, model and counter."""


class _Listed(Struct):
    id: str
    value: _Month | None


class _Page(Struct):
    documents: list[_Listed]
    cursor: str
    more: bool


def _rows(month: str, stored: _Month) -> list[UsageRow]:
    return [
        UsageRow(f"{month}-{day}", model, *(int(counters.get(name, 0)) for name in _COUNTERS))
        for day, models in sorted(stored.days.items())
        for model, counters in sorted(models.items())
    ]


def by_month(days: Iterable[UsageRow]) -> list[UsageRow]:
    totals: dict[tuple[str, str], Counter[str]] = defaultdict(Counter)
    for row in days:
        totals[row.period.rpartition("-")[0], row.model].update({name: getattr(row, name) for name in _COUNTERS})
    return [UsageRow(month, model, **counters) for (month, model), counters in sorted(totals.items())]


def _entry(user: str, charge: Charge) -> tuple[str, _Amounts]:
    """The name of this month's document, and what the charge adds to it today."""
    now = datetime.now(UTC)
    amounts = {"calls": 1, "input_tokens": charge.input_tokens, "output_tokens": charge.output_tokens}
    if charge.is_estimate:
        amounts |= {"estimated_calls": 1, "estimated_tokens": charge.input_tokens + charge.output_tokens}
    by_path: _Amounts = Counter({("days", f"{now:%d}", charge.model, name): amount for name, amount in amounts.items()})
    return f"{MODEL_USAGE}/{user}/{now:%Y-%m}", by_path


class Ledger:
    def __init__(self, routes: RouteCaller, log: Logger) -> None:
        self.tasks = TaskSet()
        self._routes = routes
        self._log = log
        self._owed: dict[str, _Amounts] = {}
        self._warn_at = 0.0

    async def charge(self, user: str, metadata: Metadata, started_at: float, patience_s: float) -> None:
        """Add the usage in a reply's metadata, if it has any. After `patience_s`, the write goes on in the background."""
        if (charge := Charge.of(metadata)) is not None:
            await asyncio.wait([self.tasks.start(self._add(user, charge, started_at))], timeout=patience_s)

    async def record(self, user: str, charge: Charge, started_at: float, timeout_s: float) -> None:
        """Add it now, or raise ApiError."""
        await self._increment(*_entry(user, charge), user, started_at, timeout_s)

    async def _increment(self, name: str, amounts: _Amounts, user: str, started_at: float, timeout_s: float) -> None:
        operations: list[dict[str, object]] = [{"op": "increment", "path": path, "by": amount} for path, amount in amounts.items()]
        await PersonaCalls(self._routes, MODEL_USAGE, b"", timeout_s).update_document(name, operations, user, started_at)

    async def _add(self, user: str, charge: Charge, started_at: float) -> None:
        """While storage is down, one task for each user and month keeps the sum of what is owed, and tries again."""
        name, amounts = _entry(user, charge)
        if name not in self._owed and await self._write(name, amounts, user, started_at):
            return
        owed = self._owed.setdefault(name, amounts)
        if owed is not amounts:
            owed.update(amounts)
            return
        while sent := +owed:
            if await self._write(name, sent, user, started_at):
                owed.subtract(sent)
            else:
                await asyncio.sleep(RETRY_S)
        del self._owed[name]

    async def _write(self, name: str, amounts: _Amounts, user: str, started_at: float) -> bool:
        """False if it has not applied, and may later. A call that began before its user was erased leaves no trace."""
        try:
            await self._increment(name, amounts, user, started_at, CHARGE_TIMEOUT_S)
        except ApiError as error:
            if error.applied == NO and error.status in _TEMPORARY:
                return False
            if error.code != "user_erased" and time.monotonic() >= self._warn_at:
                self._warn_at = time.monotonic() + WARNING_INTERVAL_S
                self._log.warning("usage_not_recorded", reason=error.code)
        return True

    async def days(self, user: str, month: str, timeout_s: float) -> list[UsageRow]:
        """Of one month, such as `2026-03`, or with an empty string of all. Raises ApiError."""
        calls = PersonaCalls(self._routes, MODEL_USAGE, b"", timeout_s)
        try:
            if month:
                return _rows(month, await calls.document(_Month, f"{MODEL_USAGE}/{user}/{month}") or _Month())
            return await self._all_days(calls, user)
        except MsgspecError:
            raise ApiError(500, "damaged", f"a document of this user in `{MODEL_USAGE}` is no ledger; delete it", NO) from None

    async def _all_days(self, calls: PersonaCalls, user: str) -> list[UsageRow]:
        rows: list[UsageRow] = []
        after: dict[str, str] = {}
        while True:
            page = await calls.query(_Page, "documents.get", prefix=f"{user}/", limit=str(PAGE_MONTHS), **after)
            rows += [row for one in page.documents if one.value is not None for row in _rows(one.id.partition("/")[2], one.value)]
            if not page.more:
                return sorted(rows, key=lambda row: (row.period, row.model))
            after = {"after": page.cursor}
