"""Runs plugins: calls their hooks, counts their faults and disables optional ones that keep failing.

All plugin exceptions are contained, including SystemExit. Only a required plugin's fault propagates, as `RequiredPluginFault`, and fails
the request.
"""

import sys
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from time import perf_counter
from traceback import extract_tb
from types import CoroutineType
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from agent.hooks import HOOKS, CacheStoreView, Headers, Plugin, RequestView, UpstreamResult
from agent.hooks.metrics import MetricRegistry
from agent.proxy.body_tap import CopyBudget
from agent.proxy.config import PluginConfig
from agent.proxy.http.edits import HeaderEdits
from agent.proxy.http.spellings import Spellings
from agent.proxy.plugins.backlog import Backlog, StepTimer
from agent.proxy.plugins.changes import CheckedAnswer, Decision, RequestEdit
from agent.proxy.plugins.checks import (
    checked_body_verdict,
    checked_later_result,
    checked_owned_headers,
    checked_request_result,
    checked_response_changes,
)
from agent.proxy.plugins.context import PendingCall, PluginContext
from agent.proxy.plugins.hook_input import HookInput
from agent.proxy.plugins.loader import PluginError, build_plugin, source_digest
from agent.proxy.plugins.memo import MemoBudget
from agent.proxy.plugins.recall import find, remember, start_reads, traced
from agent.proxy.plugins.record import LoadedPlugin, is_required
from agent.proxy.plugins.status import PluginStatus
from agent.proxy.plugins.verdict import Seal
from agent.proxy.plugins.watchdog import Watchdog, cpu_wait_s
from agent.proxy.routing import endpoint as outcome
from agent.proxy.telemetry.request_record import RequestRecord

STOP_S: Final = 2.0
"""Shutdown grace period for queued background work."""

Log = Callable[..., None]
Sender = Callable[[str, str, str, Headers, bytes], bool]


class RequiredPluginFault(Exception):
    """A required plugin failed on a request."""


class Rewritten(NamedTuple):
    """A request's new target, and the fields of `RequestView` that describe it."""

    target: bytes
    named_path: str
    other_backends: tuple[str, ...]


class Suspended(NamedTuple):
    """The coroutine that a plain `on_request` has returned, with its plugin and those after it."""

    coroutine: Coroutine[Any, Any, object]
    hooks: tuple[LoadedPlugin, ...]
    given: HookInput
    """The coroutine holds its view."""


class PluginHost:
    """All loaded plugins. A hook's tuple is empty if no plugin implements it, so an unused hook costs one check."""

    def __init__(self, log: Log, info: Log | None = None) -> None:
        self.loaded: list[LoadedPlugin] = []
        self.seal = Seal([])
        self.agent_id = ""
        self.request_hooks: tuple[LoadedPlugin, ...] = ()
        self.prompt_hooks: tuple[LoadedPlugin, ...] = ()
        self.reply_hooks: tuple[LoadedPlugin, ...] = ()
        self.route_hooks: tuple[LoadedPlugin, ...] = ()
        self.response_hooks: tuple[LoadedPlugin, ...] = ()
        self.upstream_hooks: tuple[LoadedPlugin, ...] = ()
        self.store_hooks: tuple[LoadedPlugin, ...] = ()
        self.tick_hooks: tuple[LoadedPlugin, ...] = ()
        self.reroute_hooks: tuple[LoadedPlugin, ...] = ()
        self.rewrite_hooks: tuple[LoadedPlugin, ...] = ()
        self._later_hooks: tuple[LoadedPlugin, ...] = ()
        """The plugins that may see a request again after a move or a rewrite."""
        self.header_owners: tuple[LoadedPlugin, ...] = ()
        self.end_hooks: tuple[tuple[LoadedPlugin, Callable[..., object]], ...] = ()
        """Bound to their instances, which requests keep across a reload."""
        self.sees_text = False
        self.sees_requests = False
        self.awaits = False
        """Whether an `on_request` is async, so that each request needs a task."""
        self.metrics = MetricRegistry()
        self.caller: Callable[[str, str, str, Headers, bytes, int], PendingCall] | None = None
        self.has_ingress = False
        """Whether the agent is a sidecar, so that local callers are its own application."""
        self.inbound_services: frozenset[str] = frozenset()
        """The services that lead to that application, so that calls to them are not outbound."""
        self.copy_sender: Sender | None = None
        """Sends copies of the request whose body the plugins are receiving."""
        self.watch: Watchdog | None = None
        self.copies = CopyBudget()
        self.memo_budget = MemoBudget()
        self.sender: Sender | None = None
        self.downloader: Callable[[str, int, Mapping[str, str], str, str], Awaitable[bytes]] | None = None
        self.services: Mapping[str, object] = {}
        """The configured services, replaced on reload."""
        self.warn = log
        self.backlogs: dict[LoadedPlugin, Backlog] = {}
        self.info = info or log

    def load(self, configs: tuple[PluginConfig, ...]) -> None:
        """Build every configured plugin. Raises one `PluginError` that covers all problems."""
        loaded: list[LoadedPlugin] = []
        problems: list[PluginError] = []
        for index, config in enumerate(configs):
            digest = source_digest(config.path)
            try:
                plugin = build_plugin(config, f"plugins[{index}]")
            except PluginError as error:
                problems.append(error)
                continue
            required = is_required(plugin, config.required)
            loaded.append(LoadedPlugin(config.name, plugin, required, config.budget, config.faults_max, config.timeout, self.memo_budget))
            loaded[-1].source_digest = digest
        if problems:
            first, *others = problems
            raise PluginError(first.path, "; ".join([first.message, *map(str, others)]))
        self.loaded = loaded
        self.seal = Seal([entry.name for entry in loaded])
        self._sort()

    def _sort(self) -> None:
        live = [entry for entry in self.loaded if entry.enabled]
        self.request_hooks = tuple(entry for entry in live if entry.overrides("on_request"))
        self.prompt_hooks = tuple(entry for entry in live if entry.overrides("on_prompt"))
        self.reply_hooks = tuple(entry for entry in live if entry.overrides("on_reply"))
        self.route_hooks = tuple(entry for entry in live if entry.overrides("on_route"))
        self.response_hooks = tuple(entry for entry in live if entry.overrides("on_response"))
        self.upstream_hooks = tuple(entry for entry in live if entry.overrides("on_upstream_result"))
        self.store_hooks = tuple(entry for entry in live if entry.overrides("on_cache_store"))
        self.tick_hooks = tuple(entry for entry in live if entry.overrides("on_tick"))
        self.reroute_hooks = tuple(entry for entry in live if entry.overrides("on_reroute"))
        self.rewrite_hooks = tuple(entry for entry in live if entry.overrides("on_rewrite"))
        self._later_hooks = tuple(dict.fromkeys(self.reroute_hooks + self.rewrite_hooks))
        self.header_owners = tuple(entry for entry in live if entry.overrides("owned_headers"))
        self.end_hooks = tuple((entry, entry.plugin.on_end) for entry in live if entry.overrides("on_end"))
        self.sees_text = bool(self.prompt_hooks or self.reply_hooks)
        has_request_hook = bool(self.request_hooks or self.route_hooks or self._later_hooks or self.header_owners or self.end_hooks)
        self.sees_requests = has_request_hook or self.sees_text
        self.awaits = any(entry.is_async for entry in self.request_hooks)

    def edited(self, configs: tuple[PluginConfig, ...]) -> list[int]:
        """Return the indexes of the loaded plugins whose files have changed since. Reads the files."""
        return [index for index, entry in enumerate(self.loaded) if source_digest(configs[index].path) != entry.source_digest]

    def rebuild(self, old: tuple[PluginConfig, ...], new: tuple[PluginConfig, ...]) -> dict[LoadedPlugin, Plugin] | None:
        """Build the plugins whose `config` has changed, or return None if that needs a restart. Raises `PluginError`."""
        if [replace(one, config={}) for one in old] != [replace(one, config={}) for one in new]:
            return None
        changed = [index for index in range(len(new)) if old[index] != new[index]]
        if not all(self.loaded[index].plugin.reloadable for index in changed):
            return None
        return {self.loaded[index]: build_plugin(new[index], f"plugins[{index}]", type(self.loaded[index].plugin)) for index in changed}

    def swap(self, rebuilt: dict[LoadedPlugin, Plugin]) -> None:
        """Start the results of `rebuild`, and stop the plugins that they replace."""
        for entry, plugin in rebuilt.items():
            plugin.start(PluginContext(self, entry))
        for entry, plugin in rebuilt.items():
            self.observe(entry, entry.plugin.stop)
            entry.plugin = plugin
            entry.enabled = True
            entry.strikes = 0
            entry.forget_results()
        self._sort()

    def forget_results(self) -> None:
        """Call this when the agent has changed something in the plugins."""
        for entry in self.loaded:
            entry.forget_results()

    # -- lifecycle

    def start(self, agent_id: str) -> None:
        """Start every plugin. Raises `PluginError` on the first failure."""
        self.agent_id = agent_id
        if self.loaded:
            files = {str(getattr(sys.modules.get(type(entry.plugin).__module__), "__file__", "")): entry.name for entry in self.loaded}
            self.watch = Watchdog(files, self._on_stall)
        for index, entry in enumerate(self.loaded):
            try:
                entry.plugin.start(PluginContext(self, entry))
            except BaseException as error:
                raise PluginError(f"plugins[{index}]", f"{entry.name} did not start: {error!r}") from error
            self.info("plugin started", plugin=entry.name, hooks=[hook for hook in HOOKS if entry.overrides(hook)])

    def _on_stall(self, name: str, location: str, seconds: float) -> None:
        self.warn("a plugin holds the agent up", plugin=name, at=location, seconds=round(seconds, 1))

    async def stop(self) -> None:
        """Stop every plugin, then finish or drop the background work; a plugin that fails to stop is logged."""
        for entry in self.loaded:
            try:
                entry.plugin.stop()
            except BaseException as error:
                self.warn("plugin did not stop", plugin=entry.name, error=repr(error))
        for entry in self.loaded:
            if entry in self.backlogs:
                await self.backlogs[entry].finish(STOP_S)
        if self.watch is not None:
            self.watch.end()

    def enqueue(self, entry: LoadedPlugin, work: Callable[..., Awaitable[None]], args: tuple[Any, ...]) -> bool:
        """Queue background work. Returns False and counts a drop if the queue is full or the plugin is disabled."""
        if entry not in self.backlogs:
            self.backlogs[entry] = Backlog(entry, self.fault, self.report)
        if entry.enabled and self.backlogs[entry].put(work, args):
            return True
        entry.background_dropped += 1
        return False

    # -- calls and faults

    def call(self, entry: LoadedPlugin, hook: Callable[..., object], *args: object) -> object:
        """One call of one hook: counted, timed, and isolated. Raises `RequiredPluginFault`."""
        # A busy host must not disable a plugin. Measuring that takes system calls, so only a plugin at risk pays for it.
        is_at_risk = entry.strikes > 0 and not entry.required
        cpu_wait_before_s = cpu_wait_s() if is_at_risk else 0.0
        started = perf_counter()
        entry.calls += 1
        try:
            result = hook(*args)
        except BaseException as error:
            self.reject(entry, hook.__name__, error)
            return None
        elapsed = perf_counter() - started
        entry.time_s += elapsed
        if is_at_risk and elapsed >= entry.budget_s:
            waited_s = cpu_wait_s() - cpu_wait_before_s
            elapsed = max(elapsed - waited_s, 0.0)
        if elapsed >= entry.budget_s:
            entry.slow += 1
            self.fault(entry, f"{hook.__name__} took {elapsed * 1000:.1f} ms, its budget is {entry.budget_s * 1000:.1f} ms")
        elif entry.strikes:
            entry.record_success()
        return result

    def checked_call[Result](
        self, entry: LoadedPlugin, hook: Callable[..., object], expected: type[Result], *args: object
    ) -> Result | None:
        """Like `call`, for a hook that must return this type. Returns None if an optional plugin has failed."""
        faults = entry.faults - entry.slow
        result = self.call(entry, hook, *args)
        if isinstance(result, expected):
            return result
        has_raised = entry.faults - entry.slow > faults
        if not has_raised:
            self.reject(entry, hook.__name__, TypeError(f"returned {type(result).__name__}, expected {expected.__name__}"))
        return None

    def count_steps(self, entry: LoadedPlugin, steps: StepTimer, hook: str) -> None:
        """Account for the time in which an async hook has blocked the agent."""
        entry.time_s += steps.total_s
        if steps.longest_s >= entry.budget_s:
            entry.slow += 1
            self.report(entry, f"{hook} blocked for {steps.longest_s * 1000:.1f} ms, its budget is {entry.budget_s * 1000:.1f} ms")

    def reject(self, entry: LoadedPlugin, hook: str, error: BaseException) -> None:
        """Count a failed call. Raises `RequiredPluginFault` unless the plugin is optional."""
        trace = extract_tb(error.__traceback__)  # empty if the hook returned an invalid value instead of raising
        detail = f"{hook}: {error!r}" + (f" at {trace[-1].filename}:{trace[-1].lineno}" if trace else "")
        self.fault(entry, detail)
        if entry.required:
            raise RequiredPluginFault(f"required plugin {entry.name} failed in {hook}") from error

    def report(self, entry: LoadedPlugin, detail: str) -> None:
        """Count a fault that does no harm to requests, and log it if the count is a power of two."""
        entry.faults += 1
        entry.last_fault = detail
        if entry.faults & (entry.faults - 1) == 0:
            self.warn("plugin fault", plugin=entry.name, faults=entry.faults, fault=detail)

    def fault(self, entry: LoadedPlugin, detail: str) -> None:
        """Report a fault, and disable the plugin at its fault limit."""
        self.report(entry, detail)
        entry.strikes += 1
        if entry.strikes >= entry.faults_max and entry.enabled and not entry.required:
            entry.enabled = False
            self._sort()
            self.warn("plugin switched off", plugin=entry.name, faults=entry.faults, last=detail)

    # -- results, remembered or new

    def _check(self, entry: LoadedPlugin, hook: str, check: Callable[[Any], object], result: object) -> object:
        """Return the checked result, or None if an optional plugin's is invalid. Raises `RequiredPluginFault`."""
        try:
            return check(result)
        except Exception as error:
            self.reject(entry, hook, error)
        return None

    def _owned_headers(self, entry: LoadedPlugin, given: HookInput) -> object:
        leaf = find(entry.owned_memo, given)
        if leaf is not None and leaf.has_result:
            return leaf.result
        reads = start_reads(entry.owned_memo, leaf)
        try:
            owned = checked_owned_headers(entry.plugin.owned_headers(traced(given.view(), reads)))
        except BaseException as error:
            self.reject(entry, "owned_headers", error)
            return None
        remember(entry.owned_memo, given, reads, owned)
        return owned

    def on_request(self, entry: LoadedPlugin, given: HookInput) -> object:
        """Return the checked result of a plain `on_request`, or its coroutine. Raises `RequiredPluginFault`."""
        leaf = find(entry.request_memo, given)
        if leaf is not None and leaf.has_result:
            entry.count_remembered_call()
            return leaf.result
        reads, faults = start_reads(entry.request_memo, leaf), entry.faults
        result = self.call(entry, entry.plugin.on_request, traced(given.view(), reads))
        if isinstance(result, CoroutineType):
            return result
        checked = self.check_request_result(entry, result)
        if entry.faults == faults:
            remember(entry.request_memo, given, reads, checked)
        return checked

    def check_request_result(self, entry: LoadedPlugin, result: object) -> object:
        """Raises `RequiredPluginFault`."""
        return None if result is None else self._check(entry, "on_request", checked_request_result, result)

    def _on_response(self, entry: LoadedPlugin, given: HookInput) -> object:
        leaf = find(entry.response_memo, given)
        if leaf is not None and leaf.has_result:
            entry.count_remembered_call()
            return leaf.result
        reads, faults = start_reads(entry.response_memo, leaf), entry.faults
        result = self.call(entry, entry.plugin.on_response, traced(given.view(), reads), traced(given.response_view(), reads))
        edits = None if result is None else self._check(entry, "on_response", checked_response_changes, result)
        if entry.faults == faults:
            remember(entry.response_memo, given, reads, edits)
        return edits

    # -- hooks, as the data path calls them

    def remove_forged_headers(self, decision: Decision, given: HookInput) -> None:
        """Remove the client's copies of the headers that plugins own. Raises `RequiredPluginFault`."""
        for entry in self.header_owners:
            owned = self._owned_headers(entry, given)
            if isinstance(owned, Spellings):
                decision.take_ownership(owned)

    def decide(self, decision: Decision, given: HookInput, record: RequestRecord | None) -> Suspended | None:
        """Run the `on_request` and `on_route` hooks, or stop at one that returns a coroutine. Raises `RequiredPluginFault`."""
        self.begin(decision, given)
        hooks = self.request_hooks
        for entry in hooks:
            result = self.on_request(entry, given)
            if result is not None and not isinstance(result, (RequestEdit, CheckedAnswer)):
                assert isinstance(result, CoroutineType)
                return Suspended(result, hooks[hooks.index(entry) :], given)
            given = self.take_result(decision, entry, given, result, record)
            if decision.answer is not None:
                return None
        self.choose_service(decision, given, record)
        return None

    def begin(self, decision: Decision, given: HookInput) -> None:
        """Prepare for the first `on_request`."""
        decision.first_inputs = {entry: given for entry in self._later_hooks}  # noqa: C420 - compiled, this is faster

    def take_result(
        self, decision: Decision, entry: LoadedPlugin, given: HookInput, checked: object, record: RequestRecord | None
    ) -> HookInput:
        """Add the result of an `on_request` to the decision, and return the next plugin's input. Raises `RequiredPluginFault`."""
        decision.first_inputs[entry] = given
        if self._merge(decision, entry, "on_request", checked, record):
            return given.edited(decision.head, decision.fields)
        return given

    def choose_service(self, decision: Decision, given: HookInput, record: RequestRecord | None) -> None:
        """Run the `on_route` hooks, after the last `on_request`. Raises `RequiredPluginFault`."""
        if self.route_hooks and not decision.service:
            decision.service = self._route(given.view(), record)
        decision.last_input = given

    def reroute(self, before: Decision, service: str, target: bytes, record: RequestRecord | None) -> Decision:
        """Run the `on_reroute` hooks for a service that gets the request with this target. Raises `RequiredPluginFault`."""
        if not self.reroute_hooks:
            return before
        decision = before.copy()
        decision.set_for_service = frozenset()
        decision.general = {}
        for entry in self.reroute_hooks:
            first = before.first_inputs.get(entry)
            if first is None:  # a reload has enabled the plugin since
                continue
            view = self._later_view(decision, first.view(), service, target)
            result = self.call(entry, entry.plugin.on_reroute, view, first.view())
            checked = self._check(entry, "on_reroute", checked_later_result, result)
            if self._merge(decision, entry, "on_reroute", checked, record) and isinstance(checked, RequestEdit):
                decision.set_for_service |= checked.removed | {field.name for field in checked.fields}
            if decision.answer is not None:
                break
        return decision

    def rewrite(self, before: Decision, service: str, rewritten: Rewritten, record: RequestRecord | None) -> Decision:
        """Run the `on_rewrite` hooks for a request's new target. Raises `RequiredPluginFault`."""
        decision = before
        for entry in self.rewrite_hooks:
            first = before.first_inputs.get(entry)
            if first is None:
                continue
            view = self._later_view(decision, first.view(), service, rewritten.target)
            view = replace(view, named_path=rewritten.named_path, other_backends=rewritten.other_backends)
            result = self.call(entry, entry.plugin.on_rewrite, view, first.view())
            if result is not None:
                decision = decision.copy()
                self._merge(decision, entry, "on_rewrite", self._check(entry, "on_rewrite", checked_later_result, result), record)
            if decision.answer is not None:
                break
        return decision

    def _later_view(self, decision: Decision, original: RequestView, service: str, target: bytes) -> RequestView:
        """Return the request as that service gets it."""
        head = decision.head.with_fields(decision.head.fields)
        head.target = target
        is_outbound = original.outbound and service not in self.inbound_services
        return replace(original, _head=head, service=service, route="", outbound=is_outbound, _plugin_fields=decision.fields)

    def _merge(self, decision: Decision, entry: LoadedPlugin, hook: str, checked: object, record: RequestRecord | None) -> bool:
        """Add a hook's checked result to the decision, and return whether headers changed."""
        if isinstance(checked, RequestEdit):
            _note(record, entry, "changed the request")
            try:
                return decision.take_edit(entry, checked, self.services)
            except Exception as error:
                self.reject(entry, hook, error)
        elif isinstance(checked, CheckedAnswer):
            decision.take_answer(checked)
            _note(record, entry, f"answered {checked.status}: {checked.reason}")
        return False

    def _route(self, view: RequestView, record: RequestRecord | None) -> str:
        for entry in self.route_hooks:
            service = self.call(entry, entry.plugin.on_route, view)
            if service is None or service == "":
                continue
            if isinstance(service, str) and service in self.services:
                _note(record, entry, f"chose {service}")
                return service
            error = ValueError(f"named {service!r}, which is not a configured service")
            if entry.required or not isinstance(service, str):
                self.reject(entry, "on_route", error)
            else:  # a reload or discovery may yet add it
                self.report(entry, f"on_route: {error!r}")
        return ""

    def check_body(self, entry: LoadedPlugin, check: Callable[[bytes], object], piece: bytes) -> CheckedAnswer | None:
        """Return the refusal of a plugin's `body_check`, if any. Raises `RequiredPluginFault`."""
        result = self.call(entry, check, piece) if entry.enabled else None
        checked = None if result is None else self._check(entry, "body_check", checked_body_verdict, result)
        return checked if isinstance(checked, CheckedAnswer) else None

    def request_body(self, decision: Decision, body: bytes | None, size: int, copy_sender: Sender) -> None:
        """Deliver a complete body to the plugins that asked for it. It is None if it was not kept."""
        self.copy_sender = copy_sender
        view = decision.last_input.view() if decision.last_input is not None else None
        for entry, limit in decision.wants:
            if body is None and size <= limit:
                entry.count("bodies_without_room", 1)
            if entry.enabled:
                self.observe(entry, entry.plugin.on_request_body, view, body if size <= limit else None)
        self.copy_sender = None

    def on_response(self, given: HookInput) -> HeaderEdits | None:
        """Return the plugins' edits to the response. Raises `RequiredPluginFault`."""
        for entry in self.response_hooks:
            edits = self._on_response(entry, given)
            if isinstance(edits, HeaderEdits):
                earlier = given.response_edits
                given.response_edits = edits if earlier is None else earlier.then(edits)
        return given.response_edits

    def upstream_result(self, service: str, endpoint: str, code: int, latency_s: float, attempt: int) -> None:
        result = UpstreamResult(service, endpoint, outcome.NAMES[code], latency_s, attempt)
        for entry in self.upstream_hooks:
            self.observe(entry, entry.plugin.on_upstream_result, result)

    def may_store(self, service: str, host: bytes, target: bytes, status: int, ttl_s: float) -> bool:
        """Return False if a plugin vetoes caching the response or a required plugin fails."""
        view = CacheStoreView(service, host.decode("latin-1"), target.decode("latin-1"), status, ttl_s)
        try:
            return all(self._allows_storing(entry, view) for entry in self.store_hooks)
        except RequiredPluginFault:
            return False

    def _allows_storing(self, entry: LoadedPlugin, view: CacheStoreView) -> bool:
        result = self.call(entry, entry.plugin.on_cache_store, view)
        if result is not None and not isinstance(result, bool):
            self.reject(entry, "on_cache_store", TypeError(f"returned {type(result).__name__}, expected True, False or None"))
        return result is not False

    def tick(self, now: float) -> None:
        """Feed the watchdog and run the `on_tick` hooks. Called about once a second."""
        if self.watch is not None:
            self.watch.alive()
        for entry in self.tick_hooks:
            self.observe(entry, entry.plugin.on_tick, now)

    def observe(self, entry: LoadedPlugin, hook: Callable[..., object], *args: object) -> None:
        """Call a hook that only observes, so that even a required plugin's fault is only counted."""
        try:
            result = self.call(entry, hook, *args)
        except RequiredPluginFault:
            return
        if result is not None:
            self.fault(entry, f"{hook.__name__}: returned {type(result).__name__}, expected None, because this hook only observes")

    def snapshot(self) -> list[PluginStatus]:
        """Every plugin's record, for metrics and the admin API."""
        return [
            {
                "name": entry.name,
                "enabled": entry.enabled,
                "required": entry.required,
                "calls": entry.calls,
                "faults": entry.faults,
                "slow": entry.slow,
                "last_fault": entry.last_fault,
                "mean_us": round(entry.time_s / entry.calls * 1e6, 2) if entry.calls else 0.0,
                "hooks": [hook for hook in HOOKS if entry.overrides(hook)],
                "events": dict(entry.events),
                "background": {
                    "waiting": len(self.backlogs[entry]) if entry in self.backlogs else 0,
                    "done": entry.background_done,
                    "dropped": entry.background_dropped,
                },
            }
            for entry in self.loaded
        ]


def _note(record: RequestRecord | None, entry: LoadedPlugin, action: str) -> None:
    if record is not None:
        record.note_plugin(entry.name, action)
