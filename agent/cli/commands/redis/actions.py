"""Implements the `pilotfish redis` subcommands."""

import argparse
import asyncio
import json
import re
import signal
import sys
import time
from collections.abc import Callable, Coroutine, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from agent.cache.redis.cluster.finding import CRITICAL, WARNING, Thresholds, worst
from agent.cache.redis.cluster.load import Measures
from agent.cache.redis.cluster.plan import Move, Rules, SlotMovePlan
from agent.cache.redis.cluster.repair import Repair
from agent.cache.redis.cluster.report import blocking
from agent.cache.redis.cluster.slots import SLOTS, key_slot
from agent.cache.redis.manager import inspection
from agent.cache.redis.manager.fleet import Fleet, Unreachable
from agent.cache.redis.manager.gather import SamplingOptions
from agent.cache.redis.manager.inspection import Inspection
from agent.cache.redis.manager.manager_lock import ClusterBusy, ensure_exclusive
from agent.cache.redis.manager.mover import Mover, node_timeout
from agent.cache.redis.manager.node import NodeError, ReplyError
from agent.cache.redis.manager.rebalance import Outcome, Rebalance
from agent.cache.redis.manager.repairer import Repairer
from agent.cache.redis.manager.throttle import RateLimits, Throttle
from agent.cli import http_client
from agent.cli.cluster_text import print_result
from agent.cli.commands.redis import output as text
from agent.cli.commands.redis.target import RedisTarget, UsageError, where
from agent.cli.escaping import plain

FAILURES: Final = (Unreachable, NodeError, ReplyError, ClusterBusy)
PROGRESS_S: Final = 5.0

__all__ = ["COMMANDS", "FAILURES", "UsageError", "where"]
BYTES_MAX: Final = 16 * 1024 * 1024


def reported_operations(sources: Sequence[str]) -> dict[int, float]:
    """Read per-slot and per-key operation rates from agents, because Redis does not track them.

    Sum operations per second by slot over all sources.

    Each is a file or URL, such as an agent's ``/v1/hot``, with JSON ``keys`` and ``slots``. Raises UsageError.
    """
    found: dict[int, float] = {}
    for source in sources:
        try:
            document = json.loads(_read(source))
            rates = [(int(slot), float(ops)) for slot, ops in document.get("slots", {}).items()]
            rates += [(key_slot(key.encode()), float(ops)) for key, ops in document.get("keys", {}).items()]
        except (OSError, ValueError, AttributeError, TypeError) as error:
            raise UsageError(f"{source}: {error}") from error
        if not all(0 <= slot < SLOTS and 0 <= ops < float("inf") for slot, ops in rates):
            raise UsageError(f"{source}: expected slots 0 to {SLOTS - 1} and non-negative operations per second")
        for slot, ops in rates:
            found[slot] = found.get(slot, 0.0) + ops
    return found


def _read(source: str) -> bytes:
    if not source.startswith(("http://", "https://")):
        return Path(source).read_bytes()
    return http_client.download(source, BYTES_MAX)


async def _inspect(target: RedisTarget, args: argparse.Namespace) -> tuple[Inspection, Fleet | None]:
    """Inspect the deployment. For Redis Cluster, also return the open fleet, which the caller must close."""
    hot = reported_operations(args.hot)
    effort = SamplingOptions(interval_s=args.interval, scan_keys=args.scan_keys)
    mode = target.mode or await inspection.mode_of(
        target.seeds, target.access if not target.sentinel_access.password else target.sentinel_access
    )
    if mode == inspection.STANDALONE:
        return await inspection.inspect_servers(target.seeds, target.access, effort, Thresholds()), None
    if mode == inspection.SENTINEL:
        return await inspection.inspect_sentinels(
            target.seeds, target.access, target.sentinel_access, target.master, effort, Thresholds()
        ), None
    fleet = Fleet(target.seeds, target.access)
    try:
        return await inspection.inspect_cluster(fleet, effort, Thresholds(), hot), fleet
    except BaseException:
        await fleet.close()
        raise


async def _inspect_cluster(target: RedisTarget, args: argparse.Namespace) -> tuple[Inspection, Fleet]:
    inspection, fleet = await _inspect(target, args)
    if fleet is None:
        raise UsageError(f"{target.seeds[0]} is {inspection.mode}: only a cluster has slots")
    return inspection, fleet


async def _status(target: RedisTarget, args: argparse.Namespace) -> int:
    inspection, fleet = await _inspect(target, args)
    if fleet is not None:
        await fleet.close()
    print_result(args.json, text.inspection_json(inspection), lambda: text.status(inspection))
    return 0


async def _check(target: RedisTarget, args: argparse.Namespace) -> int:
    repaired: list[Any] = []
    if args.fix:
        repaired = await _fix(target, args)
    inspection, fleet = await _inspect(target, args)
    if fleet is not None:
        await fleet.close()
    found = {"mode": inspection.mode, "findings": msgspec.to_builtins(inspection.findings)}
    if args.fix:
        found["repaired"] = msgspec.to_builtins(repaired)
    print_result(args.json, found, lambda: text.check(inspection))
    return {CRITICAL: 3, WARNING: 1}.get(worst(inspection.findings), 0)


async def _fix(target: RedisTarget, args: argparse.Namespace) -> list[Any]:
    if (target.mode or await inspection.mode_of(target.seeds, target.access)) != inspection.CLUSTER:
        raise UsageError("--fix requires Redis Cluster")
    fleet = Fleet(target.seeds, target.access)
    try:
        await fleet.refresh()
        await ensure_exclusive(fleet)
        mover = Mover(fleet, _throttle(args), await node_timeout(fleet), args.key_bytes_max)

        def on_repair(repair: Repair) -> None:
            print(text.repair(repair, fleet.topology), file=sys.stderr)

        done = await Repairer(mover, on_repair).run()
        for one in done:
            if one.error:
                print(plain(f"slot {one.repair.slot}: {one.error}"), file=sys.stderr)
        return done
    finally:
        await fleet.close()


def _throttle(args: argparse.Namespace) -> Throttle:
    pace = RateLimits(args.keys_per_s, args.bytes_per_s, args.call_max * 1000, args.latency_max * 1000)
    return Throttle(pace, time.monotonic, asyncio.sleep)


async def _plan(target: RedisTarget, args: argparse.Namespace) -> int:
    inspection, fleet = await _inspect_cluster(target, args)
    await fleet.close()
    plan = _build_plan(inspection, args)
    print_result(args.json, text.plan_json(plan), lambda: text.plan(plan))
    return 0


def _build_plan(seen: Inspection, args: argparse.Namespace) -> SlotMovePlan:
    assert seen.topology is not None
    serving = {member.address: member.id for member in seen.topology.serving()}
    capacity: dict[str, float] = {}
    for item in args.weight:
        name, _, number = item.rpartition("=")
        if re.fullmatch(r"\d{1,6}(\.\d+)?", number) is None:
            raise UsageError(f"--weight: found {item!r}, expected NODE=NUMBER, such as {next(iter(serving))}=2; 0 drains it")
        capacity[_id(name, serving)] = float(number)
    capacity |= dict.fromkeys((_id(name, serving) for name in args.drain), 0.0)
    by = {item.strip() for item in args.by.split(",") if item.strip()}
    if not by or by - {"keys", "bytes", "ops"}:
        raise UsageError(f"--by: found {args.by!r}, expected some of keys, bytes, ops")
    measures = Measures(keys=float("keys" in by), bytes=float("bytes" in by), ops=float("ops" in by))
    try:
        return inspection.plan_rebalance(seen, Rules(args.tolerance, args.slots_max, args.bytes_max, measures), capacity)
    except ValueError as error:
        raise UsageError(str(error)) from error


def _id(name: str, serving: dict[str, str]) -> str:
    """Resolve an address or an ID prefix to a node ID."""
    found = [id_ for address, id_ in serving.items() if address == name or (len(name) >= 4 and id_.startswith(name))]
    if len(found) != 1:
        raise UsageError(f"found node {name!r}, expected one of {', '.join(serving)}")
    return found[0]


async def _rebalance(target: RedisTarget, args: argparse.Namespace) -> int:
    inspection, fleet = await _inspect_cluster(target, args)
    try:
        plan = _build_plan(inspection, args)
        if args.dry_run or not args.yes or not plan.moves:
            print_result(args.json, {"plan": text.plan_json(plan), "done": None}, lambda: text.plan(plan, hint=bool(plan.moves)))
            return 0
        if not args.json:
            print_result(as_json=False, value=None, render=lambda: text.plan(plan))
        await ensure_exclusive(fleet)
        blockers = blocking(inspection.findings)
        if blockers:
            summary = "; ".join(f"{one.where}: {one.found}" for one in blockers[:3])
            raise ClusterBusy(f"{summary}; run `pilotfish redis check --fix` first, or follow the advice from `check`")
        mover = Mover(fleet, _throttle(args), await node_timeout(fleet), args.key_bytes_max)
        outcome = await _execute(fleet, mover, plan)
    finally:
        await fleet.close()
    done = msgspec.to_builtins(outcome)
    print_result(args.json, {"plan": text.plan_json(plan), "done": done}, lambda: text.outcome(outcome, len(plan.moves)))
    return 1 if outcome.stopped or outcome.skipped else 0


async def _execute(fleet: Fleet, mover: Mover, plan: SlotMovePlan) -> Outcome:
    shown_at = time.monotonic()

    def on_move(number: int, move: Move) -> None:
        nonlocal shown_at
        if time.monotonic() - shown_at >= PROGRESS_S:
            shown_at = time.monotonic()
            print(f"{number} of {len(plan.moves)} slots, {mover.figures.keys} keys", file=sys.stderr, flush=True)

    rebalance = Rebalance(fleet, mover, on_move, lambda line: print(plain(line), file=sys.stderr, flush=True))
    task = asyncio.ensure_future(rebalance.run(plan.moves))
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
        reason = "stopped immediately: a slot may be left open but is still served; run `pilotfish redis check --fix` to finish it"
        return Outcome(mover.figures, (), reason, 0.0, mover.throttle.paused_s)


COMMANDS: Final[dict[str, Callable[[RedisTarget, argparse.Namespace], Coroutine[Any, Any, int]]]] = {
    "status": _status,
    "check": _check,
    "plan": _plan,
    "rebalance": _rebalance,
}
