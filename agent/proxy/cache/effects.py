"""A response's effects on the cache: storage, invalidation (RFC 9111 sections 3, 4.3.5 and 4.4) and hit-for-pass.

Hit-for-pass remembers keys with uncacheable responses, so that their requests are not coalesced.
"""

from collections import OrderedDict
from typing import Final

from agent.cache.http.credentials import CREDENTIALS, VARY_COOKIE, credential_names
from agent.cache.http.invalidation import invalidated_targets
from agent.cache.http.rules import key_of, site_key_suffix
from agent.cache.http.storability import Storage, decide_storage, directives_of
from agent.cache.http.validation import update_from_head
from agent.core.http import fields as f
from agent.core.http.head import RequestHead, ResponseHead
from agent.core.http.parse_cache import digest_if_long
from agent.proxy.cache.purge_record import record_purge
from agent.proxy.datapath import DataPath, RoutePolicy

_NO_STORE: Final = Storage(store=False, rule="no-store", section="RFC 9111 5.2.2.5")
_UNCOALESCED: Final = Storage(store=False, rule="uncoalesced", section="hit-for-pass")
PASS_S: Final = 60.0
"""Seconds for which coalescing stays off after each uncacheable response. A long period is safe because a cacheable response ends it
immediately, whereas needless coalescing doubles latency.
"""
FAILED_S: Final = 10.0
"""The period after an error response. Further errors do not extend it, so that a recovering upstream is not stampeded."""
PASSES_MAX: Final = 10_000


def note_pass(passes: OrderedDict[bytes, float], flight: bytes, now: float, status: int) -> None:
    """Record an uncacheable response. Keys are shortened with `digest_if_long`, and the least recently recorded is evicted first."""
    name = digest_if_long(flight)
    known = passes.pop(name, 0.0)
    if len(passes) >= PASSES_MAX:
        passes.popitem(last=False)  # a plain dict would scan the slots of all evicted keys
    passes[name] = now + PASS_S if status < 400 else known if known > now else now + FAILED_S


def passes_now(passes: OrderedDict[bytes, float], flight: bytes, now: float) -> bool:
    """Return whether the key is currently marked hit-for-pass."""
    if not passes:
        return False
    flight = digest_if_long(flight)
    until = passes.get(flight)
    if until is None:
        return False
    if until > now:
        return True
    del passes[flight]
    return False


def personal_mark(key: bytes) -> bytes:
    """Return the hit-for-pass name that marks a key's responses as personal while none is stored to show it."""
    return key + b"\x00" + CREDENTIALS


def after_pass(path: DataPath, policy: RoutePolicy, head: RequestHead, response: ResponseHead, flight: bytes) -> Storage:
    """Handle the response to a hit-for-pass request. A cacheable one is not stored, but re-enables coalescing for its key."""
    now = path.wall()
    if response.flags & f.CACHE_CONTROL:
        rules = directives_of(response)
        if rules.no_store and not rules.must_understand and response.get(b"cdn-cache-control") is None:
            note_pass(path.hit_for_pass, flight, now, response.status)
            return _NO_STORE  # fast path for the most common reason
    decision = storage_of(path, policy, head, response, now)
    if decision.store:
        path.hit_for_pass.pop(digest_if_long(flight), None)
        return _UNCOALESCED
    if predicts_uncacheable(response.status, decision.rule):
        note_pass(path.hit_for_pass, flight, now, response.status)
    return decision


def predicts_uncacheable(status: int, rule: str) -> bool:
    """Return whether later responses are likely to be uncacheable too, that is, the cause was not specific to this request."""
    return status not in (206, 304) and rule != "request-no-store"


def storage_of(path: DataPath, policy: RoutePolicy, head: RequestHead, response: ResponseHead, now: float) -> Storage:
    """Decide whether to store the response. Plugins can veto one that the caching rules allow."""
    decision = decide_storage(head, response, policy.cache, now)
    plugins = path.plugins
    lifetime = decision.lifetime
    if decision.store and plugins.store_hooks and lifetime is not None:
        if not plugins.may_store(policy.cluster.name, head.authority, head.target, response.status, lifetime.seconds):
            return Storage(store=False, rule="plugin", section="configuration plugins")
    if head.flags & f.CREDENTIAL:
        decision.kept_apart_by = _kept_apart_by(head, decision, policy)
        policy.counters.count_kept_apart(decision.kept_apart_by)
    return decision


def _kept_apart_by(head: RequestHead, decision: Storage, policy: RoutePolicy) -> list[str]:
    is_personal = CREDENTIALS in decision.vary or decision.rule == "authorization"
    names = credential_names(head, policy.cache) if is_personal else []
    if head.flags & f.COOKIE and b"cookie" in decision.vary:
        names.append(VARY_COOKIE)
    return names


def after_response(path: DataPath, policy: RoutePolicy, head: RequestHead, response: ResponseHead, key: bytes) -> None:
    """Refresh or invalidate entries after a response that was neither a fill nor hit-for-pass.

    `key` is the lookup key including any plugin suffix, or empty if there was no lookup.
    """
    if head.method == b"HEAD":
        if key:
            _refresh(path, policy, head, response, key)
        return
    for host, target in invalidated_targets(head, response):
        path.store.purge_url(host, target)
        record_purge(path, "url", host, target, heard=False)
        if path.broadcast_invalidation is not None:
            path.broadcast_invalidation(policy.cluster.name, host, target)
        if policy.cache.key_query != "whole":
            # With a normalized query, several targets share one key.
            shaped = key_of(policy.key_prefix, host, target, policy.cache)
            own = path.key_suffix(policy)
            path.store.purge_key(shaped + own)
            if head.flags & f.SITE:
                path.store.purge_key(shaped + site_key_suffix(head) + own)


def _refresh(path: DataPath, policy: RoutePolicy, head: RequestHead, response: ResponseHead, key: bytes) -> None:
    slot = path.store.find(key)
    if slot is None or response.status != 200:
        return
    entry = slot.select(head, policy.cache)
    if entry is None:
        return
    now = path.wall()
    updated = update_from_head(entry, response, head, policy.cache, now, now)
    if updated is None:
        entry.fresh_until = min(entry.fresh_until, now)
        entry.stale_while_revalidate_until = 0.0
    else:
        path.store.put(updated)
