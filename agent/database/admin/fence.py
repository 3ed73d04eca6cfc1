"""Briefly stops all routed transactions. Afterwards, every router connection rereads the map before its next statement.

Before a router uses a connection, it calls `pilotfish.enter()`. That takes the shared *fence* lock, checks the shard's identity, and
returns the map if the router's is older. The connection keeps the lock while pooled, so statements normally pay nothing for it.

The mover first sets `fencing` in the map, which makes routers unlock after each transaction. It then takes the *turnstile* lock, which
stops new transactions but lets open ones reach further shards, and waits for the holders to finish. If that takes over 100 ms, it lets
traffic continue and retries with a longer limit. The limit grows up to `fence_timeout`, and it terminates the holders that outlast that. A
pause also waits until no prepared transaction of any role remains.

A server ends the mover's connection after 10 s of silence in a pause. That is safe, because the source's connection holds the fence and the
partitions' locks, and only it can commit the switch.
"""

import time
from collections.abc import Callable
from string.templatelib import Template
from typing import Final

import psycopg

from agent.database.admin import prepared
from agent.database.admin.cluster import FENCE_LOCK, LOCK_CLASS, TURNSTILE_LOCK, AdminError, Cluster, Server, lock_holders, transactions
from agent.database.sql.quoting import render

_FIRST_WAIT_S: Final = 0.1
_WORK_WAIT_MAX_S: Final = 2.0
_WAIT_SHARE: Final = 0.25
"""A pause may wait for open transactions for this share of the time that the operation has spent trying."""
_AGE: Final = t"extract(epoch FROM clock_timestamp() - coalesce(xact_start, state_change))::float8"


class TooSlow(Exception):
    """Ends a pause early, to try again later."""


def wait_briefly(condition: Callable[[], object], limit_s: float) -> None:
    deadline = time.monotonic() + limit_s
    while not condition():
        if time.monotonic() > deadline:
            raise TooSlow
        time.sleep(0.001)


def run_fenced(cluster: Cluster, work: Callable[[float], None], first: str = "", before: Callable[[], None] = lambda: None) -> float:
    """Run `work` in a transaction on every shard while no router has one open, and return the longest pause in seconds.

    The map must have `fencing` set. The shard `first` commits first. `work` receives the time that it may spend waiting, which
    grows with each attempt. `before` runs ahead of each attempt.
    """
    servers, timeout_s = cluster.servers(first=first), cluster.config.fence_timeout
    started, wait_s, longest_s = time.monotonic(), _FIRST_WAIT_S, 0.0
    while (elapsed_s := time.monotonic() - started) < timeout_s / _WAIT_SHARE + 120:
        drain_s = max(wait_s, min(elapsed_s * _WAIT_SHARE, timeout_s))
        expendable = t"false"
        if elapsed_s > timeout_s:
            _terminate_holders(servers, t"{_AGE:q} > {timeout_s}")
            # Only a router that has missed the map holds the lock between transactions.
            expendable = t"true" if drain_s >= timeout_s else t"xact_start IS NULL"
        if _count_holders(servers, t"{_AGE:q} > {drain_s}"):
            time.sleep(0.02)  # a pause now would only time out
            continue
        prepared.finish_all(cluster)
        before()
        paused_at = time.monotonic()
        try:
            with transactions(servers, wait_s):
                _exclude_routers(servers, drain_s, expendable)
                if any(prepared.in_doubt(cluster, server) for server in servers):
                    raise TooSlow  # their rows are not visible yet, and their router is gone
                work(wait_s)
            return max(longest_s, time.monotonic() - paused_at)
        except TooSlow, psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected:
            longest_s = max(longest_s, time.monotonic() - paused_at)
            time.sleep(2 * max(wait_s, time.monotonic() - paused_at))
            wait_s = min(wait_s * 1.25, _WORK_WAIT_MAX_S)
    for server in servers:
        if roles := prepared.unreachable_roles(server):
            grant = render(t"GRANT {roles[0]:i} TO {server.url.user:i}")
            raise AdminError(f"cannot finish a prepared transaction of another role on shard {server.name}; run {grant} there")
    raise AdminError("cannot pause the shards: a direct connection holds a lock, or replication is too slow")


def _count_holders(servers: list[Server], condition: Template = t"true", counted: Template = t"pid") -> int:
    """The connections that hold the fence lock and meet a condition on pg_stat_activity."""
    total = 0
    for server in servers:
        server.run(t"SELECT pg_stat_clear_snapshot()")
        total += server.value(t"SELECT count({counted:q}) FROM {lock_holders(FENCE_LOCK):q} AND {condition:q}")
    return total


def _terminate_holders(servers: list[Server], condition: Template) -> int:
    return _count_holders(servers, condition, counted=t"pg_terminate_backend(pid)")


def _exclude_routers(servers: list[Server], wait_s: float, expendable: Template) -> None:
    """Take the fence lock. The holders that meet the condition `expendable` after `wait_s` lose their connections."""
    for server in servers:
        # The timeout frees the routers if this process freezes.
        server.run(
            t"SET LOCAL idle_in_transaction_session_timeout = '10s'; SELECT pg_advisory_xact_lock({LOCK_CLASS:l}, {TURNSTILE_LOCK:l})"
        )

    # Open transactions may still join other shards, so queue for the lock only once they have ended.
    try:
        wait_briefly(lambda: not _count_holders(servers), wait_s)
    except TooSlow:
        if not _terminate_holders(servers, expendable):
            raise
    for server in servers:
        server.run(t"SELECT pg_advisory_xact_lock({LOCK_CLASS}, {FENCE_LOCK})")


def refresh_routers(cluster: Cluster) -> None:
    """Return once no router can run a statement under an older map."""
    cluster.publish(fencing=True)
    run_fenced(cluster, lambda wait_s: None)
    cluster.publish(fencing=False)
