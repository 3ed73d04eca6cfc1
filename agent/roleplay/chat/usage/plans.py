"""Refuses the turns of a user whose plan is used up. A plan such as `20000/day, 300000/month` limits input and output tokens together."""

from datetime import UTC, datetime, timedelta
from typing import Final

from agent.roleplay.chat.usage.ledger import Ledger
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.user_grant import plan_limits

PLAN_EXCEEDED: Final = "plan_exceeded"


def _end_of(period: str, now: datetime) -> datetime:
    midnight = now.replace(hour=0, minute=0, second=0, microsecond=0)
    if period == "day":
        return midnight + timedelta(days=1)
    return (midnight.replace(day=28) + timedelta(days=4)).replace(day=1)


async def check_plan(ledger: Ledger, user: str, plan: str, timeout_s: float) -> None:
    """Raises ApiError: 429 if the plan is used up, and a storage error if that cannot be known."""
    if not plan:
        return
    limits = plan_limits(plan)
    now = datetime.now(UTC)
    days = await ledger.days(user, f"{now:%Y-%m}", timeout_s)
    for period in ("month", "day"):
        rows = [row for row in days if period == "month" or row.period == f"{now:%Y-%m-%d}"]
        used = sum(row.input_tokens + row.output_tokens for row in rows)
        if period in limits and used >= limits[period]:
            end = _end_of(period, now)
            detail = f"the plan allows {limits[period]} tokens a {period}, and {used} are used; it renews on {end:%Y-%m-%d} at 00:00 UTC"
            raise ApiError(429, PLAN_EXCEEDED, detail, NO, permanent=True, renews_at=end.timestamp())
