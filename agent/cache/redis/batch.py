"""Pipelines many commands without a task for each. A command that meets an error or an unavailable node falls back to `Client.call`."""

import asyncio
from collections.abc import Sequence
from typing import Final

from hiredis import ReplyError

from agent.cache.redis.breaker import CLOSED, Breaker
from agent.cache.redis.client import Client
from agent.cache.redis.connection import Argument, Reply
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.node import Node

Call = tuple[bytes, tuple[Argument, ...]]
"""A key and the command."""
AT_ONCE_MAX: Final = 256
"""Larger batches are split, so that other callers' commands can be interleaved."""


class _Sent:
    __slots__ = ("breaker", "future", "node", "ticket")

    def __init__(self, future: asyncio.Future[Reply], node: Node, breaker: Breaker, ticket: int) -> None:
        self.future = future
        self.node = node
        self.breaker = breaker
        self.ticket = ticket


async def call_each(client: Client, calls: Sequence[Call], *, write: bool, remember: bool = False) -> list[Reply | TierError]:
    """Run the commands like `Client.call`, and return a reply or TierError for each."""
    replies: list[Reply | TierError] = []
    for start in range(0, len(calls), AT_ONCE_MAX):
        replies += await _call_batch(client, calls[start : start + AT_ONCE_MAX], write=write, remember=remember)
    _report_failed_reads(client, [key for key, _ in calls], replies, remember)
    return replies


async def get_each(client: Client, names: Sequence[bytes], remember: bool = False) -> list[Reply | TierError]:
    """Return each key's value or TierError. Uses one MGET if a single node has all keys; in a cluster, MGET covers only one slot."""
    replies: list[Reply | TierError] = []
    for start in range(0, len(names), AT_ONCE_MAX):
        batch = names[start : start + AT_ONCE_MAX]
        found = await _mget(client, batch, remember) if len(batch) > 1 and client.config.mode != "cluster" else None
        replies += (
            found
            if found is not None
            else await _call_batch(client, [(name, ("GET", name)) for name in batch], write=False, remember=remember)
        )
    _report_failed_reads(client, names, replies, remember)
    return replies


def _report_failed_reads(client: Client, keys: Sequence[bytes], replies: Sequence[Reply | TierError], remember: bool) -> None:
    tracker = client.node_pool.tracker
    if remember and tracker is not None:
        for key, reply in zip(keys, replies, strict=True):
            if isinstance(reply, TierError):
                tracker.failed(key)


async def _mget(client: Client, names: Sequence[bytes], remember: bool) -> list[Reply | TierError] | None:
    """Fetch the keys with one MGET, or return None to fall back to separate commands."""
    try:
        client.enter()
    except TierError as error:
        return [error] * len(names)
    sent: _Sent | None = None
    try:
        began = client.now()
        sent = _send(client, names, ("MGET", *names), write=False, remember=remember)
        reply = await _answer(client, sent, began) if sent is not None else None
        sent = None
    finally:
        client.in_flight -= 1
        if sent is not None:
            sent.breaker.gave_up(sent.ticket)
    if isinstance(reply, TierError):
        return [reply] * len(names)
    return reply if type(reply) is list and len(reply) == len(names) else None


async def _call_batch(client: Client, calls: Sequence[Call], *, write: bool, remember: bool) -> list[Reply | TierError]:
    sent: list[_Sent | None] = []
    replies: list[Reply | TierError] = []
    retries: list[int] = []
    try:
        client.enter()
    except TierError as error:
        return [error] * len(calls)
    began = client.now()
    try:
        for key, command in calls:
            sent.append(_send(client, (key,), command, write=write, remember=remember))
        for at, one in enumerate(sent):
            reply = await _answer(client, one, began) if one is not None else None
            if one is None or type(reply) is ReplyError:
                retries.append(at)
            replies.append(reply)
    finally:
        client.in_flight -= 1
        for one in sent[len(replies) :]:
            if one is not None:
                one.future.cancel()
                one.breaker.gave_up(one.ticket)
    if retries:
        fallbacks = [client.call(*calls[at], write, remember) for at in retries]
        for at, reply in zip(retries, await asyncio.gather(*fallbacks, return_exceptions=True), strict=True):
            if isinstance(reply, BaseException) and not isinstance(reply, TierError | ReplyError):
                raise reply
            replies[at] = reply
    return replies


def _send(client: Client, keys: Sequence[bytes], command: tuple[Argument, ...], *, write: bool, remember: bool) -> _Sent | None:
    """Send a command whose keys are all on one node, or return None to fall back to `Client.call`."""
    node = client.node_pool.of(keys[0])
    if node is None:
        return None
    breaker = node.writes if write else node.reads
    connection = node.connection() if breaker.state == CLOSED else None
    if connection is None:
        return None
    remembered = False
    if remember and node.tracker is not None:
        for key in keys:
            remembered |= node.tracker.begin_read(key, connection)
    return _Sent(connection.call(*command, remember=remembered), node, breaker, breaker.admit())


async def _answer(client: Client, sent: _Sent, began: float) -> Reply | TierError:
    """Await a reply. A ReplyError means that the command must be retried through `Client.call`."""
    try:
        reply = await sent.future
    except TierError as error:
        if error.reason in ("gone", "busy"):
            sent.breaker.gave_up(sent.ticket)
            return error if error.reason == "busy" else ReplyError("GONE")
        sent.node.record_failure(sent.breaker, sent.ticket, began, error.reason)
        return error
    if type(reply) is not ReplyError:
        sent.breaker.record_success(sent.ticket, client.now())
    return reply
