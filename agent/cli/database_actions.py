"""Runs the actions of `pilotfish database` and prints their results."""

import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import msgspec
import yaml
from rich.filesize import decimal
from rich.progress import Progress as ProgressBar

from agent.database.admin import layout, obstacles, operations, receipts, reference_copies
from agent.database.admin.cluster import FAILURES, AdminError, Cluster, Server
from agent.database.admin.distribute import distribute
from agent.database.admin.importer import import_database
from agent.database.admin.moves import Progress
from agent.database.admin.status import read_status
from agent.database.config import DatabaseConfig
from agent.database.messages import DatabaseStatus
from agent.database.postgres.url import parse_url
from agent.database.sql import plan as kinds
from agent.database.sql.errors import SqlError
from agent.database.sql.gather import inner_sql, plan_gather
from agent.database.sql.planner import plan_statement
from agent.database.sql.shard_map import Move


def run_action(config: DatabaseConfig, args: Namespace) -> int:
    read_only = args.action in ("explain", "status")
    cluster = Cluster(config, exclusive=not read_only, preempt=args.action == "abort")
    started = False
    try:
        with cluster:
            started = not read_only
            return _dispatch(cluster, args)
    except SqlError as error:
        print(f"error {error.sqlstate}: {error.message}" + (f"\nhint: {error.hint}" if error.hint else ""), file=sys.stderr)
    except FAILURES as error:
        print(f"error: {error}", file=sys.stderr)
    except KeyboardInterrupt:
        print("interrupted", file=sys.stderr)
    if started and (cluster.map.distributing or cluster.map.adding):
        operations.recover_after_failure(config)
    elif started and cluster.map.step:
        operations.recover_after_failure(config)
        print("Continue with `pilotfish database resume`, or cancel with `pilotfish database abort`.", file=sys.stderr)
    return 1


def run_check(source_url: str, keys: Sequence[str]) -> int:
    try:
        with closing(_connect_source(source_url)) as source:
            found = obstacles.survey(source, keys)
    except FAILURES as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    print(f"{len(found.obstacles)} obstacle(s), {len(found.consequences)} consequence(s)")
    for obstacle in found.obstacles:
        print(f"  {obstacle}")
    if found.consequences:
        print("Sharding changes these, and only a dump and restore undoes it:")
    for consequence in found.consequences:
        print(f"  {consequence}")
    print("This check sees neither your rows nor your queries, nor SQL that functions generate. Try queries with `database explain`.")
    if references := [name for name, key in found.keys.items() if not key]:
        print(f"Foreign keys would put a copy of these tables on every shard: {', '.join(references)}")
    print("Run your migrations through a router with no tables listed. Then list these, and run `pilotfish database distribute`:")
    tables = {name: {"key": key} for name, key in found.keys.items() if key}
    print(yaml.safe_dump({"database": {"tables": tables}}, default_flow_style=None, allow_unicode=True), end="")
    return 1 if found.obstacles else 0


def _dispatch(cluster: Cluster, args: Namespace) -> int:
    match args.action:
        case "status":
            return _status(cluster, args.json)
        case "verify":
            return _verify(cluster, args.repair, args.dismiss)
        case "explain":
            _explain(cluster, args.sql, args.parameters)
        case "init":
            operations.init(cluster, _read_script(args.schema) if args.schema else "", args.buckets)
            for name, table in cluster.map.schema.tables.items():
                place = f"sharded by {table.key}" if table.key else "on every shard" if table.reference else f"on shard {cluster.map.home}"
                print(f"{name}: {place}")
            for name in cluster.config.shard_keys().keys() - cluster.map.schema.tables.keys():
                print(f"{name}: listed in database.tables, but not created yet")
            print(f"initialized {len(cluster.map.shards)} shard(s) with {len(cluster.map.owners)} buckets")
        case "migrate":
            for path, script in [(path, _read_script(path)) for path in args.files]:
                print(f"{path}: {'applied' if operations.migrate(cluster, path.name, script, print) else 'already applied'}")
        case "distribute":
            for note in distribute(cluster, args.tables):
                print(note)
        case "import":
            _import(cluster, args.source)
        case "resume":
            with _progress_bar(cluster.map.moves) as progress:
                operations.resume(cluster, progress)
            print("nothing is pending")
        case "abort":
            operations.abort(cluster)
            print("nothing is pending")
        case "relink":
            operations.recover(cluster)
            operations.update_addresses(cluster)
            print("updated the shards' addresses")
        case _:
            _move(cluster, args)
    return 0


def _read_script(path: Path) -> str:
    try:
        data = path.read_bytes()
        return data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig").replace("\r\n", "\n")
    except (OSError, UnicodeDecodeError) as error:
        raise AdminError(f"cannot read {path}: {error}") from None


def _connect_source(source_url: str) -> Server:
    try:
        url = parse_url(source_url)
    except ValueError as error:
        raise AdminError(f"source: {error}") from None
    return Server("the source", url)


def _import(cluster: Cluster, source_url: str) -> None:
    with closing(_connect_source(source_url)) as source:
        import_database(cluster, source, lambda name, rows: print(f"{name}: {rows} rows verified", flush=True))
    print("import complete")


def _describe(move: Move) -> str:
    return f"{move.source} -> {move.target}: buckets {', '.join(map(str, move.buckets))}"


@contextmanager
def _progress_bar(moves: Sequence[Move]) -> Iterator[Progress]:
    with ProgressBar(transient=True, disable=not sys.stdout.isatty()) as bar:
        task = bar.add_task("", total=sum(len(move.buckets) for move in moves))

        def progress(move: Move, step: str) -> None:
            bar.update(task, description=f"{move.source} -> {move.target}: {step}")
            if step == "done":
                bar.advance(task, len(move.buckets))
                print(f"moved and verified {_describe(move)}", flush=True)

        yield progress


def _move(cluster: Cluster, args: Namespace) -> None:
    operations.require_settled(cluster)
    start = partial(operations.start_moves, cluster)
    match args.action:
        case "add":
            moves, start = operations.plan_add(cluster, args.shard), partial(operations.start_add, cluster, args.shard)
        case "drain":
            moves, start = operations.plan_drain(cluster, args.shard), partial(operations.start_drain, cluster, args.shard)
        case "move":
            moves = operations.plan_move(cluster, args.buckets, args.to)
        case _:
            moves = read_status(cluster).proposed
    print("plan:" if moves else "nothing to move")
    for move in moves:
        partitions = list(map(str, layout.partitions(cluster.map, move.buckets)))
        size = cluster[move.source].value(t"SELECT sum(pg_total_relation_size(name)) FROM unnest({partitions}::regclass[]) name")
        print(f"  {_describe(move)} ({decimal(int(size or 0))})", flush=True)
    is_dry_run = not args.apply if args.action == "rebalance" else args.dry_run
    if is_dry_run:
        print("dry run: nothing was moved")
        return
    start(moves)
    with _progress_bar(moves) as progress:
        operations.run_pending(cluster, progress)
    if args.action == "drain":
        print(f"shard {args.shard} {'keeps the unsharded tables' if args.shard == cluster.map.home else 'is no longer used'}")


def _verify(cluster: Cluster, repair: bool, dismiss: bool) -> int:
    operations.require_settled(cluster)
    differences = reference_copies.compare(cluster)
    for table, shard, rows, home_rows in differences:
        print(f"{table}: the copy on shard {shard} ({rows} rows) differs from the home shard's ({home_rows} rows)")
    if not differences:
        print("all copies of the reference tables are equal")
    elif repair:
        reference_copies.repair(cluster, differences)
        print("replaced these copies with the home shard's rows")
    else:
        print("`pilotfish database verify --repair` replaces these copies with the home shard's rows")

    receipts.check(cluster, always=True)
    status = read_status(cluster)
    for note in _partial_transaction_notes(status):
        print(note)
    if dismiss and status.partial_transactions:
        receipts.dismiss(cluster)
        print("dismissed these transactions")
    unresolved = (differences and not repair) or (status.partial_transactions and not dismiss)
    return 1 if unresolved else 0


def _partial_transaction_notes(status: DatabaseStatus) -> Iterator[str]:
    if not status.partial_transactions:
        return
    remedy = "correct their rows, then run `pilotfish database verify --dismiss`"
    yield f"{status.partial_transactions} transaction(s) are half applied; {remedy}"
    for transaction in status.earliest_partial_transactions:
        yield f"  committed at {transaction.committed_at}, lost on {', '.join(transaction.lost_on)}"


def _status(cluster: Cluster, as_json: bool) -> int:
    status = read_status(cluster)
    if as_json:
        print(msgspec.json.encode(status).decode())
    else:
        _print_shards(status)
        for note in _status_notes(cluster, status):
            print(note)
    return 0 if all(shard.up for shard in status.shards) else 1


def _print_shards(status: DatabaseStatus) -> None:
    print(f"{'SHARD':<16} {'STATE':<20} {'BUCKETS':>7} {'SIZE':>10} {'STATEMENTS/S':>13}")
    for shard in status.shards:
        state = "up" if shard.up else "down"
        if shard.home:
            state += ", home"
        if shard.draining:
            state += ", draining"
        size = decimal(shard.size_bytes) if shard.up else "-"
        print(f"{shard.name:<16} {state:<20} {shard.buckets:>7} {size:>10} {shard.statements_per_s:>13}")


def _status_notes(cluster: Cluster, status: DatabaseStatus) -> Iterator[str]:
    yield from _partial_transaction_notes(status)
    for bucket, rate in status.hot_buckets.items():
        yield f"hot bucket {bucket}: {rate}/s"
    for key, rate in status.hot_keys.items():
        yield f"hot key {key!r}: {rate}/s"
    for move in status.moves:
        yield f"pending {_describe(move)}"
    for move in status.proposed:
        yield f"proposed {_describe(move)}"
    if status.unfinished:
        yield f"an operation is running or was interrupted (step: {status.step or 'none'})"
    if cluster.map.importing:
        yield "an import has not finished"
    if not cluster.map.schema.is_current:
        yield "the shards have the layout of an earlier release; `pilotfish database resume` migrates them"


def _explain(cluster: Cluster, text: str, parameters: list[str]) -> None:
    cluster.require_initialized()
    shard_map, sql, arguments = cluster.map, text.encode(errors="surrogateescape"), kinds.Arguments()
    arguments.values = [value.encode(errors="surrogateescape") for value in parameters]
    plan = plan_statement(sql, shard_map)
    shard = plan.route(arguments, shard_map.owners, shard_map.home)
    if missing := sorted({key.index + 1 for key in plan.keys if key.index >= len(parameters) and not plan.all_buckets}):
        print(f"route: chosen by {', '.join(f'${number}' for number in missing)}")
    elif plan.kind == kinds.COPY_IN and plan.all_buckets:
        print("route: every shard, which keeps its own rows")
    elif shard == kinds.ANY_SHARD:
        print("route: any shard" if plan.kind <= kinds.DECLARE else "route: the shards of the transaction")
    elif shard != kinds.MANY_SHARDS:
        print(f"route: shard {shard}" + (f", bucket {arguments.bucket}" if len(set(plan.keys)) == 1 and arguments.bucket >= 0 else ""))
    else:
        strategy = _strategy(cluster, plan, plan.replacement or sql)
        print(f"route: cross-shard {'write' if plan.writes else 'read'} ({strategy})")
        print(f"buckets: all {len(shard_map.owners)}. {plan.key_hint}" if plan.all_buckets else "buckets: those of the given keys")


def _strategy(cluster: Cluster, plan: kinds.StatementPlan, sql: bytes) -> str:
    if plan.inserts:
        return "rows sent to their shards"
    if plan.claims:
        return "claimed rows"
    server = next(iter(cluster.connected.values())).connection.pgconn
    server.prepare(b"", inner_sql(sql))
    described = server.describe_prepared(b"")
    columns = [(described.fname(number) or b"").decode() for number in range(described.nfields)]
    return plan_gather(sql, cluster.map, columns, plan.scatters).strategy
