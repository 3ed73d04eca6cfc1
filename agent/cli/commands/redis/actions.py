"""Implements the `pilotfish redis` subcommands, for the servers that the command line or an agent's configuration names."""

import argparse
import asyncio
import json
import os
import re
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

import msgspec
from msgspec import Struct, ValidationError, convert, to_builtins

from agent.app.settings import ConfigError, load
from agent.cache.redis.cluster.finding import CRITICAL, WARNING, Thresholds, worst
from agent.cache.redis.cluster.load import Measures
from agent.cache.redis.cluster.plan import Move, Rules, SlotMovePlan
from agent.cache.redis.cluster.repair import Repair
from agent.cache.redis.cluster.report import blocking
from agent.cache.redis.cluster.slots import SLOTS, key_slot
from agent.cache.redis.config import TierConfig, TierTls
from agent.cache.redis.connect import credentials, tls_context
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.manager import inspection
from agent.cache.redis.manager.fleet import Fleet, Unreachable
from agent.cache.redis.manager.gather import SamplingOptions
from agent.cache.redis.manager.inspection import Inspection
from agent.cache.redis.manager.manager_lock import ClusterBusy, client_name, ensure_exclusive
from agent.cache.redis.manager.mover import Mover, node_timeout
from agent.cache.redis.manager.node import ConnectionOptions, NodeError, ReplyError
from agent.cache.redis.manager.rebalance import Outcome, Rebalance
from agent.cache.redis.manager.repairer import Repairer
from agent.cache.redis.manager.throttle import RateLimits, Throttle
from agent.cache.redis.urls import expand
from agent.cache.redis.validate import split_place
from agent.cli import http_client
from agent.cli.cluster_text import print_result, show
from agent.cli.commands.redis import output as text
from agent.cli.messages import plain
from agent.framework.config import Settings

FAILURES: Final = (Unreachable, NodeError, ReplyError, ClusterBusy)
PROGRESS_S: Final = 5.0

BYTES_MAX: Final = 16 * 1024 * 1024


class UsageError(Exception):
    """The arguments or the configuration file are invalid."""


class RedisTarget(Struct, frozen=True):
    """A Redis deployment. `mode` comes from the configuration; if empty, it is detected from the servers."""

    seeds: tuple[str, ...]
    mode: str
    master: str
    access: ConnectionOptions
    sentinel_access: ConnectionOptions


def where(args: argparse.Namespace) -> RedisTarget:
    """Raises UsageError."""
    config, mode = _from_flags(args) if args.nodes else _from_file(args)
    for node in config.nodes:
        if split_place(node) is None:
            raise UsageError(f"found node {node!r}, expected host:port")
    try:
        context = tls_context(config)
        login, sentinel_login = credentials(config), credentials(config, sentinel=True)
    except TierError as error:
        raise UsageError(error.detail) from error
    name = config.tls.server_name if config.tls is not None else ""
    # Read-only commands set no client name: they must not look like an active manager, and may lack the permission.
    own = client_name() if args.command == "rebalance" or (args.command == "check" and args.fix) else ""
    access = ConnectionOptions(*login, context, name, args.timeout, own)
    return RedisTarget(config.nodes, mode, config.master, access, ConnectionOptions(*sentinel_login, context, name, args.timeout))


def agent_settings(args: argparse.Namespace) -> Settings:
    """The settings of the agent whose identity the command may use. `--nodes` works without any."""
    with suppress(ConfigError):
        if args.config is not None:
            return load(Path(args.config), os.environ)
    return Settings()


def _from_flags(args: argparse.Namespace) -> tuple[TierConfig, str]:
    nodes = tuple(word.strip() for word in args.nodes.split(",") if word.strip())
    tls = None
    if args.tls or args.tls_authorities or args.tls_certificate:
        tls = TierTls(
            authorities=args.tls_authorities, certificate=args.tls_certificate, key=args.tls_key, server_name=args.tls_server_name
        )
    config = TierConfig(
        nodes=nodes,
        master=args.master,
        username=args.username,
        password_file=args.password_file,
        sentinel_username=args.sentinel_username,
        sentinel_password_file=args.sentinel_password_file,
        tls=tls,
    )
    fields = to_builtins(config)
    expand(fields)
    try:
        return convert(fields, TierConfig), ""
    except ValidationError as error:
        raise UsageError(f"--nodes: {error}") from error


def _from_file(args: argparse.Namespace) -> tuple[TierConfig, str]:
    if args.config is None:
        raise UsageError("--nodes host:port,… or --config FILE is required")
    try:
        settings = load(Path(args.config), os.environ)
    except ConfigError as error:
        raise UsageError(str(error)) from error
    config: TierConfig | None = getattr(settings.tiers, args.tier)
    if config is None:
        raise UsageError(f"{args.config} has no tiers.{args.tier}")
    return config, config.mode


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


@asynccontextmanager
async def _cluster(target: RedisTarget) -> AsyncIterator[Fleet]:
    """The nodes of a Redis Cluster, which connect on first use."""
    fleet = Fleet(target.seeds, target.access)
    try:
        yield fleet
    finally:
        await fleet.close()


async def _inspect(target: RedisTarget, fleet: Fleet, args: argparse.Namespace) -> Inspection:
    """Inspect the deployment. Only Redis Cluster uses `fleet`."""
    hot = reported_operations(args.hot)
    effort = SamplingOptions(interval_s=args.interval, scan_keys=args.scan_keys)
    access = target.sentinel_access if target.sentinel_access.password else target.access
    mode = target.mode or await inspection.mode_of(target.seeds, access)
    if mode == inspection.STANDALONE:
        return await inspection.inspect_servers(target.seeds, target.access, effort, Thresholds())
    if mode == inspection.SENTINEL:
        return await inspection.inspect_sentinels(target.seeds, target.access, target.sentinel_access, target.master, effort, Thresholds())
    return await inspection.inspect_cluster(fleet, effort, Thresholds(), hot)


async def _status(target: RedisTarget, args: argparse.Namespace) -> int:
    async with _cluster(target) as fleet:
        inspection = await _inspect(target, fleet, args)
    print_result(args.json, text.inspection_json(inspection), lambda: text.status(inspection))
    return 0


async def _check(target: RedisTarget, args: argparse.Namespace) -> int:
    repaired = await _fix(target, args) if args.fix else []
    async with _cluster(target) as fleet:
        inspection = await _inspect(target, fleet, args)
    found = {"mode": inspection.mode, "findings": msgspec.to_builtins(inspection.findings)}
    if args.fix:
        found["repaired"] = msgspec.to_builtins(repaired)
    print_result(args.json, found, lambda: text.problems(inspection.findings))
    return {CRITICAL: 3, WARNING: 1}.get(worst(inspection.findings), 0)


async def _fix(target: RedisTarget, args: argparse.Namespace) -> list[Any]:
    if (target.mode or await inspection.mode_of(target.seeds, target.access)) != inspection.CLUSTER:
        raise UsageError("--fix requires Redis Cluster")
    async with _cluster(target) as fleet:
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


def _throttle(args: argparse.Namespace) -> Throttle:
    pace = RateLimits(args.keys_per_s, args.bytes_per_s, args.call_max * 1000, args.latency_max * 1000)
    return Throttle(pace, time.monotonic, asyncio.sleep)


async def _plan(target: RedisTarget, args: argparse.Namespace) -> int:
    async with _cluster(target) as fleet:
        inspection = await _inspect(target, fleet, args)
    plan = _build_plan(target, inspection, args)
    print_result(args.json, text.plan_json(plan), lambda: text.plan(plan))
    return 0


def _build_plan(target: RedisTarget, seen: Inspection, args: argparse.Namespace) -> SlotMovePlan:
    if seen.topology is None:
        raise UsageError(f"{target.seeds[0]} is {seen.mode}: only a cluster has slots")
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
    async with _cluster(target) as fleet:
        inspection = await _inspect(target, fleet, args)
        plan = _build_plan(target, inspection, args)
        if args.dry_run or not args.yes or not plan.moves:
            print_result(args.json, {"plan": text.plan_json(plan), "done": None}, lambda: text.plan(plan, hint=bool(plan.moves)))
            return 0
        if not args.json:
            show(text.plan(plan))
        await ensure_exclusive(fleet)
        blockers = blocking(inspection.findings)
        if blockers:
            summary = "; ".join(f"{one.where}: {one.found}" for one in blockers[:3])
            raise ClusterBusy(f"{summary}; run `pilotfish redis check --fix` first, or follow the advice from `check`")
        mover = Mover(fleet, _throttle(args), await node_timeout(fleet), args.key_bytes_max)
        outcome = await _execute(fleet, mover, plan)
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
