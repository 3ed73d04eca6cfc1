"""Per-plugin state: counters and remembered results."""

from inspect import iscoroutinefunction
from typing import Any, Final

from agent.hooks import Plugin
from agent.proxy.plugins.memo import MemoBudget, ResultMemo

SUCCESSES_PER_STRIKE: Final = 100
"""This many successful calls remove one strike."""
EVENTS_MAX: Final = 32
"""Maximum custom counters per plugin."""
_DECIDING_HOOKS: Final = (
    "owned_headers",
    "on_request",
    "on_prompt",
    "on_reply",
    "on_route",
    "on_reroute",
    "on_rewrite",
    "on_response",
    "on_cache_store",
)
"""Skipping one of these could admit a request or expose a response. The others only observe."""


def is_required(plugin: Plugin, configured: bool | None) -> bool:
    """Return whether the plugin fails closed, given its `required` setting."""
    declared = type(plugin).required
    if declared is True:
        return True
    if configured is not None:
        return configured
    return declared is None and any(_overrides(plugin, hook) for hook in _DECIDING_HOOKS)


def _overrides(plugin: Plugin, hook: str) -> bool:
    return getattr(type(plugin), hook) is not getattr(Plugin, hook)


def _memo_for(plugin: Plugin, hook: str, budget: MemoBudget) -> ResultMemo | None:
    """The promise is not inherited, because a subclass may add a check that depends on something else."""
    return ResultMemo(budget) if hook in vars(type(plugin)).get("memoized_hooks", ()) else None


class LoadedPlugin:
    """A loaded plugin and its counters."""

    def __init__(
        self,
        name: str,
        plugin: Plugin,
        required: bool,
        budget_s: float,
        faults_max: int,
        timeout_s: float = 5.0,
        memo_budget: MemoBudget | None = None,
    ) -> None:
        self.name = name
        self.plugin = plugin
        self.required = required
        self.budget_s = budget_s
        self.faults_max = faults_max
        self.timeout_s = timeout_s
        self.is_async = iscoroutinefunction(plugin.on_request)
        self.source_digest = b""
        """Of the plugin's files when they were loaded. Empty for a bundled or installed plugin."""
        self.calls = 0
        self.faults = 0
        self.slow = 0
        self.strikes = 0
        """Faults not yet offset by successful calls."""
        self.good = 0
        self.time_s = 0.0
        self.enabled = True
        self.last_fault = ""
        self.events: dict[str, Any] = {}
        self.background_done = 0
        self.background_dropped = 0
        self.sees_moves = self.overrides("on_reroute")
        memo_budget = memo_budget or MemoBudget()
        self.owned_memo = _memo_for(plugin, "owned_headers", memo_budget)
        self.request_memo = _memo_for(plugin, "on_request", memo_budget)
        self.response_memo = _memo_for(plugin, "on_response", memo_budget)

    def forget_results(self) -> None:
        for memo in (self.owned_memo, self.request_memo, self.response_memo):
            if memo is not None:
                memo.clear()

    def overrides(self, hook: str) -> bool:
        return _overrides(self.plugin, hook)

    def count_remembered_call(self) -> None:
        self.calls += 1
        if self.strikes:
            self.record_success()

    def record_success(self) -> None:
        """Count a successful call towards removing a strike."""
        self.good += 1
        if self.good >= SUCCESSES_PER_STRIKE:
            self.good = 0
            self.strikes -= 1

    def count(self, event: Any, amount: Any) -> None:
        """Increment a custom counter. Counters beyond the limit are merged into ``other``.

        Raises ValueError for a negative amount, because some scrapers reject a whole scrape that has a negative counter.
        """
        if not amount >= 0:
            raise ValueError(f"count({event!r:.80}, {amount!r:.40}): a counter only grows")
        if event not in self.events and len(self.events) >= EVENTS_MAX:
            event = "other"
        self.events[event] = self.events.get(event, 0) + amount
