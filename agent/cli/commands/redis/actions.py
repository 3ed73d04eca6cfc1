"""Implements the `pilotfish redis` subcommands."""

import argparse
import asyncio
import re
import signal
import sys
import time
from collections.abc import Callable, Coroutine
from typing import Any, Final

import msgspec

from agent.cli.cluster_text import plain, tell
from agent.cli.commands.redis import output as text
from agent.cli.commands.redis.hot_slots import reported_operations
from agent.cli.commands.redis.target import RedisTarget, UsageError, where
from agent.core.rediscluster.finding import CRITICAL, WARNING, Thresholds, worst
from agent.core.rediscluster.load import Measures
from agent.core.rediscluster.plan import Move, Plan, Rules
from agent.core.rediscluster.repair import Repair
from agent.core.rediscluster.report import blocking
from agent.runtime.redis.manager import inspection
from agent.runtime.redis.manager.fleet import Fleet, Unreachable
from agent.runtime.redis.manager.gather import SamplingOptions
from agent.runtime.redis.manager.inspection import Inspection
from agent.runtime.redis.manager.manager_lock import ClusterBusy, ensure_exclusive
from agent.runtime.redis.manager.mover import Mover, node_timeout
from agent.runtime.redis.manager.node import NodeError, ReplyError
from agent.runtime.redis.manager.rebalance import Outcome, Rebalance
from agent.runtime.redis.manager.repairer import Repairer
from agent.runtime.redis.manager.throttle import RateLimits, Throttle

FAILURES: Final = (Unreachable, NodeError, ReplyError, ClusterBusy)
PROGRESS_S: Final = 5.0

__all__ = ["COMMANDS", "FAILURES", "UsageError", "where"]


async def _look(place: RedisTarget, args: argparse.Namespace) -> tuple[Inspection, Fleet | None]:
    """And the fleet, of a cluster; the caller closes it."""
    hot = reported_operations(args.hot)
    effort = SamplingOptions(interval_s=args.interval, scan_keys=args.scan_keys)
    mode = place.mode or await inspection.mode_of(
        place.seeds, place.access if not place.sentinel_access.password else place.sentinel_access
    )
    if mode == inspection.STANDALONE:
        return await inspection.inspect_servers(place.seeds, place.access, effort, Thresholds()), None
    if mode == inspection.SENTINEL:
        return await inspection.inspect_sentinels(
            place.seeds, place.access, place.sentinel_access, place.master, effort, Thresholds()
        ), None
    fleet = Fleet(place.seeds, place.access)
    try:
        return await inspection.inspect_cluster(fleet, effort, Thresholds(), hot), fleet
    except BaseException:
        await fleet.close()
        raise


async def _of_cluster(place: RedisTarget, args: argparse.Namespace) -> tuple[Inspection, Fleet]:
    seen, fleet = await _look(place, args)
    if fleet is None:
        raise UsageError(f"{place.seeds[0]} is {seen.mode}: only a cluster has slots")
    return seen, fleet


async def _status(place: RedisTarget, args: argparse.Namespace) -> int:
    seen, fleet = await _look(place, args)
    if fleet is not None:
        await fleet.close()
    tell(args.json, text.look_json(seen), lambda: text.status(seen))
    return 0


async def _check(place: RedisTarget, args: argparse.Namespace) -> int:
    repaired: list[Any] = []
    if args.fix:
        repaired = await _fix(place, args)
    seen, fleet = await _look(place, args)
    if fleet is not None:
        await fleet.close()
    found = {"mode": seen.mode, "findings": msgspec.to_builtins(seen.findings)}
    if args.fix:
        found["repaired"] = msgspec.to_builtins(repaired)
    tell(args.json, found, lambda: text.check(seen))
    return {CRITICAL: 3, WARNING: 1}.get(worst(seen.findings), 0)


async def _fix(place: RedisTarget, args: argparse.Namespace) -> list[Any]:
    if (place.mode or await inspection.mode_of(place.seeds, place.access)) != inspection.CLUSTER:
        raise UsageError("--fix requires Redis Cluster")
    fleet = Fleet(place.seeds, place.access)
    try:
        await fleet.refresh()
        await ensure_exclusive(fleet)
        mover = Mover(fleet, _throttle(args), await node_timeout(fleet), args.key_bytes_max)

        def told(repair: Repair) -> None:
            print(text.repair(repair, fleet.topology), file=sys.stderr)

        done = await Repairer(mover, told).run()
        for one in done:
            if one.error:
                print(plain(f"slot {one.repair.slot}: {one.error}"), file=sys.stderr)
        return done
    finally:
        await fleet.close()


def _throttle(args: argparse.Namespace) -> Throttle:
    pace = RateLimits(args.keys_per_s, args.bytes_per_s, args.call_max * 1000, args.latency_max * 1000)
    return Throttle(pace, time.monotonic, asyncio.sleep)


async def _plan(place: RedisTarget, args: argparse.Namespace) -> int:
    seen, fleet = await _of_cluster(place, args)
    await fleet.close()
    made = _made(seen, args)
    tell(args.json, text.plan_json(made), lambda: text.plan(made))
    return 0


def _made(seen: Inspection, args: argparse.Namespace) -> Plan:
    assert seen.topology is not None
    serving = {member.address: member.id for member in seen.topology.serving()}
    capacity: dict[str, float] = {}
    for word in args.weight:
        name, _, number = word.rpartition("=")
        if re.fullmatch(r"\d{1,6}(\.\d+)?", number) is None:
            raise UsageError(f"--weight: found {word!r}, expected NODE=NUMBER, such as {next(iter(serving))}=2; 0 drains it")
        capacity[_id(name, serving)] = float(number)
    capacity |= dict.fromkeys((_id(name, serving) for name in args.drain), 0.0)
    by = {word.strip() for word in args.by.split(",") if word.strip()}
    if not by or by - {"keys", "bytes", "ops"}:
        raise UsageError(f"--by: found {args.by!r}, expected some of keys, bytes, ops")
    measures = Measures(keys=float("keys" in by), bytes=float("bytes" in by), ops=float("ops" in by))
    try:
        return inspection.plan_rebalance(seen, Rules(args.tolerance, args.slots_max, args.bytes_max, measures), capacity)
    except ValueError as error:
        raise UsageError(str(error)) from error


def _id(name: str, serving: dict[str, str]) -> str:
    """By address, or the beginning of an id."""
    found = [id_ for address, id_ in serving.items() if address == name or (len(name) >= 4 and id_.startswith(name))]
    if len(found) != 1:
        raise UsageError(f"found node {name!r}, expected one of {', '.join(serving)}")
    return found[0]


async def _rebalance(place: RedisTarget, args: argparse.Namespace) -> int:
    seen, fleet = await _of_cluster(place, args)
    try:
        made = _made(seen, args)
        if args.dry_run or not args.yes or not made.moves:
            tell(args.json, {"plan": text.plan_json(made), "done": None}, lambda: text.plan(made, hint=bool(made.moves)))
            return 0
        if not args.json:
            tell(False, None, lambda: text.plan(made))
        await ensure_exclusive(fleet)
        first = blocking(seen.findings)
        if first:
            told = "; ".join(f"{one.where}: {one.found}" for one in first[:3])
            raise ClusterBusy(f"{told}; run `pilotfish redis check --fix` first, or follow the advice from `check`")
        mover = Mover(fleet, _throttle(args), await node_timeout(fleet), args.key_bytes_max)
        outcome = await _carry_out(fleet, mover, made)
    finally:
        await fleet.close()
    done = msgspec.to_builtins(outcome)
    tell(args.json, {"plan": text.plan_json(made), "done": done}, lambda: text.outcome(outcome, len(made.moves)))
    return 1 if outcome.stopped or outcome.skipped else 0


async def _carry_out(fleet: Fleet, mover: Mover, made: Plan) -> Outcome:
    shown_at = time.monotonic()

    def told(number: int, move: Move) -> None:
        nonlocal shown_at
        if time.monotonic() - shown_at >= PROGRESS_S:
            shown_at = time.monotonic()
            print(f"{number} of {len(made.moves)} slots, {mover.figures.keys} keys", file=sys.stderr, flush=True)

    rebalance = Rebalance(fleet, mover, told, lambda line: print(plain(line), file=sys.stderr, flush=True))
    task = asyncio.ensure_future(rebalance.run(made.moves))
    loop = asyncio.get_running_loop()

    def interrupted() -> None:
        if rebalance.stopping:
            task.cancel()
        else:
            print(
                "stopping after the current slot; interrupt again to stop immediately, then run `check --fix`", file=sys.stderr, flush=True
            )
            rebalance.stop()

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, interrupted)
    try:
        return await task
    except asyncio.CancelledError:
        why = "stopped immediately: a slot may be left open but is still served; run `pilotfish redis check --fix` to finish it"
        return Outcome(mover.figures, (), why, 0.0, mover.throttle.paused_s)


COMMANDS: Final[dict[str, Callable[[RedisTarget, argparse.Namespace], Coroutine[Any, Any, int]]]] = {
    "status": _status,
    "check": _check,
    "plan": _plan,
    "rebalance": _rebalance,
}
