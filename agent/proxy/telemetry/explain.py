"""Explains the decisions made for a request, on demand.

The data path keeps only a `RequestRecord` (`agent.proxy.telemetry.request_record`). This module names and orders its steps.
"""

import json
from collections.abc import Iterable
from typing import Any, Final

from agent.cache.http import miss_reasons
from agent.cache.http.credentials import credential_names, how_to_share
from agent.core.breaker import STATE_NAMES
from agent.proxy.flags import MEANING
from agent.proxy.http import grpc
from agent.proxy.telemetry.counters import OUTCOMES
from agent.proxy.telemetry.explanation import Explanation
from agent.proxy.telemetry.request_record import RequestRecord

Step = tuple[Any, ...]
"""A step's `perf_counter` time, its name, and the values listed in `STEPS`."""

STEPS: Final[dict[str, tuple[str, ...]]] = {
    "plugin": ("plugin", "did"),
    "rate limit": ("limit", "allowed", "tokens_left"),
    "fault": ("abort_status", "delay_s"),
    "split": ("service",),
    "lookup": ("verdict", "section", "age_s", "fresh_for_s"),
    "collapsed": ("readers_before",),
    "beyond": ("layer", "outcome", "peer", "took_ms"),
    "admission": ("service", "breaker", "in_flight", "concurrency_limit", "retries_in_flight", "state"),
    "queued": ("ahead",),
    "refused": ("flag", "detail", "evidence", "rule"),
    "try": ("number", "endpoint", "hedge", "compared"),
    "prediction": ("endpoint", "chosen_by", "first_byte_ms", "completion_ms", "confidence", "model_version"),
    "model": ("model", "operation", "stream", "prompt_bytes"),
    "prompt not read": ("reason",),
    "model route": ("service",),
    "prefix": ("endpoint", "expected_cached_share"),
    "fallback": ("service", "reason"),
    "fallback skipped": ("service", "reason"),
    "chat": ("conversation", "stored", "added"),
    "first token": (),
    "tokens": ("input_tokens", "output_tokens", "cached_tokens", "estimated", "per_output_token_ms"),
    "token limit": ("charged_tokens",),
    "no endpoint": ("flag", "detail", "compared"),
    "response": ("endpoint", "status", "try"),
    "response discarded": ("endpoint", "status"),
    "try failed": ("endpoint", "outcome", "detail"),
    "retry": ("after_ms",),
    "retry refused": ("detail",),
    "hedge refused": ("detail",),
    "storage": ("store", "verdict", "section", "lifetime"),
    "credentials": ("headers", "effect", "remedy"),
}
"""The field names of each kind of step."""
_KEPT_APART: Final = "the response is not shared with requests that have other credentials"


def find(records: Iterable[RequestRecord], request_id: str, target: str) -> RequestRecord | None:
    """Return the latest retained record with this X-Request-Id or target, or None."""
    wanted = request_id.encode("latin-1", "replace")
    wanted_target = target.encode("latin-1", "replace")
    for record in reversed(list(records)):
        if wanted and (wanted == record.request_id or (record.may_mention(wanted) and wanted == record.head.get(b"x-request-id"))):
            return record
        if wanted_target and record.may_mention(wanted_target) and wanted_target == record.head.target:
            return record
    return None


def explanation_json(agent_id: str, record: RequestRecord) -> bytes:
    """Serialize the explanation as the JSON response to an X-Pilotfish-Why request."""
    return json.dumps(explain(agent_id, record), indent=2).encode("ascii") + b"\n"


def explain(agent_id: str, record: RequestRecord) -> Explanation:
    """Return the request, its outcome and its steps in chronological order."""
    head = record.head
    steps = list(record.table.explain(head, record.discovered))
    steps.extend(
        _step(entry, record.started) for entry in sorted([*_common_steps(record), *record.more], key=lambda entry: float(entry[0]))
    )
    explanation: Explanation = {
        "agent": agent_id,
        "id": (record.request_id or head.get(b"x-request-id") or b"").decode("latin-1"),
        "request": {
            "method": head.method.decode("latin-1"),
            "authority": head.authority.decode("latin-1"),
            "target": head.target.decode("latin-1"),
        },
        "service": record.service,
        "status": record.status,
        "outcome": OUTCOMES[record.outcome],
        "cache_status": _cache_status(record),
        "flag": record.flag,
        "flag_meaning": MEANING.get(record.flag, ""),
        "detail": record.detail,
        "endpoint": record.endpoint,
        "ms": round(record.elapsed_s * 1000, 3),
        "steps": steps,
        "settings": {path: {"value": row["value"], "source": row["source"]} for path, row in _settings(record).items()},
    }
    if record.grpc_status >= 0:
        explanation["grpc_status"] = grpc.NAMES[record.grpc_status]
    if reason := miss_reason_of(record):
        explanation["miss_reason"] = reason
        explanation["miss_meaning"] = _miss_meaning(record, reason)
    return explanation


def miss_reason_of(record: RequestRecord) -> str:
    """Return the name of the reason why the cache did not serve a forwarded request, or an empty string."""
    outcome = OUTCOMES[record.outcome]
    if outcome == "pass":
        return miss_reasons.DISABLED if record.status else ""
    return record.miss_reason if outcome in ("miss", "revalidated", "bypass") else ""


def _miss_meaning(record: RequestRecord, reason: str) -> str:
    meaning = miss_reasons.MEANING.get(reason, reason)
    names = _kept_apart_by(record) if reason == miss_reasons.CREDENTIALS_DIFFER else []
    return f"{meaning} ({', '.join(names)}); {how_to_share(names)}" if names else meaning


def _settings(record: RequestRecord) -> dict[str, dict[str, Any]]:
    """The effective settings and their sources. The fast path for cache hits records none, so its route is matched again."""
    if record.settings is not None:
        return record.settings.explain()
    target = record.table.match(record.head)
    return target.settings.explain() if target is not None else {}


def _cache_status(record: RequestRecord) -> str:
    """Return the Cache-Status that the client received, reconstructing it for fast-path hits."""
    if not record.cache_status and OUTCOMES[record.outcome] == "hit":
        return f"pilotfish; hit; ttl={int(record.fresh_for_s)}"
    return record.cache_status.decode("latin-1")


def _common_steps(record: RequestRecord) -> list[Step]:
    """Return the steps that are stored in dedicated record fields."""
    steps: list[Step] = []
    if record.lookup_at:
        found = (record.age_s, record.fresh_for_s) if record.age_s or record.fresh_for_s else ()
        steps.append((record.lookup_at, "lookup", record.lookup_verdict, record.section, *found))
    if record.admitted_at:
        load = (record.in_flight, record.concurrency_limit, record.retries_in_flight)
        steps.append((record.admitted_at, "admission", record.admitted_to, record.breaker, *load))
    if record.tried_at:
        compared = (record.first, record.first_cost, record.second, record.second_cost) if record.first else None
        steps.append((record.tried_at, "try", 1, record.tried, False, compared))
    if record.answered_at:
        steps.append((record.answered_at, "response", record.answered_by, record.answered_status, record.answered_attempt))
    storage = record.storage
    if storage is not None:
        lifetime = storage.lifetime
        fresh = (lifetime.seconds, lifetime.rule, lifetime.section) if lifetime is not None else None
        steps.append((record.storage_at, "storage", storage.store, storage.rule, storage.section, fresh))
    names = _kept_apart_by(record)
    if names:
        steps.append((record.storage_at or record.lookup_at, "credentials", ", ".join(names), _KEPT_APART, how_to_share(names)))
    return steps


def _kept_apart_by(record: RequestRecord) -> list[str]:
    if record.storage is not None:
        return record.storage.kept_apart_by or []
    return credential_names(record.head, record.personal_under) if record.personal_under is not None else []


def _step(entry: Step, started: float) -> dict[str, Any]:
    when, name, *values = entry
    step: dict[str, Any] = {"step": name, "at_ms": round((when - started) * 1000, 3)}
    for key, value in zip(STEPS[name], values, strict=False):
        if key == "breaker":
            step[key] = STATE_NAMES[value]
        elif key == "compared":
            step[key] = _compared(value)
        elif key == "lifetime":
            step[key] = {"seconds": value[0], "rule": value[1], "section": value[2]} if value is not None else None
        elif key == "state":
            step.update(value or {})
        elif value != "":
            step[key] = round(value, 3) if isinstance(value, float) else value
    return step


def _compared(value: Any) -> list[dict[str, Any]]:
    """Return the balancer's candidates: full rows for an X-Pilotfish-Why request, otherwise addresses and scores."""
    if value is None:
        return []
    if isinstance(value, list):
        return value
    first, first_cost, second, second_cost = value
    return [{"address": first, "cost": round(first_cost, 6)}, {"address": second, "cost": round(second_cost, 6)}]
