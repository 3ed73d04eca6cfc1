"""Pipelines many commands without a task for each. A command that meets an error or an unavailable node falls back to `Client.call`."""

import asyncio
from collections.abc import Sequence
from typing import Final

from hiredis import ReplyError

from agent.runtime.redis.breaker import CLOSED, Breaker
from agent.runtime.redis.client import Client
from agent.runtime.redis.connection import Argument, Reply
from agent.runtime.redis.interfaces import TierError
from agent.runtime.redis.node import Node

Call = tuple[bytes, tuple[Argument, ...]]
"""A key and the command."""
AT_ONCE_MAX: Final = 256
"""Of a longer batch, the rest waits: the answers to others' calls come in between."""


class _Sent:
    __slots__ = ("breaker", "future", "node", "ticket")

    def __init__(self, future: "asyncio.Future[Reply]", node: Node, breaker: Breaker, ticket: int) -> None:
        self.future = future
        self.node = node
        self.breaker = breaker
        self.ticket = ticket


async def call_each(client: Client, calls: Sequence[Call], write: bool, remember: bool = False) -> list[Reply | TierError]:
    """What each is answered (`Client.call`), or the TierError in its place."""
    answers: list[Reply | TierError] = []
    for start in range(0, len(calls), AT_ONCE_MAX):
        answers += await _some(client, calls[start : start + AT_ONCE_MAX], write, remember)
    _say_failed(client, [key for key, _ in calls], answers, remember)
    return answers


async def get_each(client: Client, names: Sequence[bytes], remember: bool = False) -> list[Reply | TierError]:
    """What is under each name, or the TierError in its place. One MGET where one node has all; a cluster has one for a slot alone."""
    answers: list[Reply | TierError] = []
    for start in range(0, len(names), AT_ONCE_MAX):
        some = names[start : start + AT_ONCE_MAX]
        found = await _get_together(client, some, remember) if len(some) > 1 and client.config.mode != "cluster" else None
        answers += found if found is not None else await _some(client, [(name, ("GET", name)) for name in some], False, remember)
    _say_failed(client, names, answers, remember)
    return answers


def _say_failed(client: Client, keys: Sequence[bytes], answers: Sequence[Reply | TierError], remember: bool) -> None:
    tracker = client.roster.tracker
    if remember and tracker is not None:
        for key, answer in zip(keys, answers, strict=True):
            if isinstance(answer, TierError):
                tracker.failed(key)


async def _get_together(client: Client, names: Sequence[bytes], remember: bool) -> list[Reply | TierError] | None:
    """None: the long way."""
    try:
        client.enter()
    except TierError as error:
        return [error] * len(names)
    sent: _Sent | None = None
    try:
        began = client.now()
        sent = _send(client, names, ("MGET", *names), False, remember)
        answer = await _answer(client, sent, began) if sent is not None else None
        sent = None
    finally:
        client.in_flight -= 1
        if sent is not None:
            sent.breaker.gave_up(sent.ticket)
    if isinstance(answer, TierError):
        return [answer] * len(names)
    return answer if type(answer) is list and len(answer) == len(names) else None


async def _some(client: Client, calls: Sequence[Call], write: bool, remember: bool) -> list[Reply | TierError]:
    sent: list[_Sent | None] = []
    answers: list[Reply | TierError] = []
    again: list[int] = []
    try:
        client.enter()
    except TierError as error:
        return [error] * len(calls)
    began = client.now()
    try:
        for key, words in calls:
            sent.append(_send(client, (key,), words, write, remember))
        for at, one in enumerate(sent):
            answer = await _answer(client, one, began) if one is not None else None
            if one is None or type(answer) is ReplyError:
                again.append(at)
            answers.append(answer)
    finally:
        client.in_flight -= 1
        for one in sent[len(answers) :]:
            if one is not None:
                one.future.cancel()
                one.breaker.gave_up(one.ticket)
    if again:
        long_way = [client.call(*calls[at], write, remember) for at in again]
        for at, answer in zip(again, await asyncio.gather(*long_way, return_exceptions=True), strict=True):
            if isinstance(answer, BaseException) and not isinstance(answer, TierError | ReplyError):
                raise answer
            answers[at] = answer
    return answers


def _send(client: Client, keys: Sequence[bytes], words: tuple[Argument, ...], write: bool, remember: bool) -> _Sent | None:
    """keys: all of one node. None: the long way."""
    node = client.roster.of(keys[0])
    if node is None:
        return None
    breaker = node.writes if write else node.reads
    connection = node.connection() if breaker.state == CLOSED else None
    if connection is None:
        return None
    remembered = False
    if remember and node.tracker is not None:
        for key in keys:
            remembered |= node.tracker.asks(key, connection)
    return _Sent(connection.call(*words, remember=remembered), node, breaker, breaker.admit())


async def _answer(client: Client, sent: _Sent, began: float) -> Reply | TierError:
    """A ReplyError, or what stands for one: ask again."""
    try:
        answer = await sent.future
    except TierError as error:
        if error.reason in ("gone", "busy"):
            sent.breaker.gave_up(sent.ticket)
            return error if error.reason == "busy" else ReplyError("GONE")
        sent.node.record_failure(sent.breaker, sent.ticket, began, error.reason)
        return error
    if type(answer) is not ReplyError:
        sent.breaker.succeeded(sent.ticket, client.now())
    return answer
