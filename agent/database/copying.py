"""COPY between the client and the shards."""

from typing import Final

from agent.core.sql.copy_in import CopyIn
from agent.core.sql.gather import for_shard
from agent.core.sql.plan import Arguments, StatementPlan
from agent.core.sql.rewrite import without_header
from agent.database import routes
from agent.database.client import ClientConnection
from agent.database.commit import together, unable_to_prepare
from agent.database.cross_shard import CrossShard
from agent.database.plan_cache import parsing
from agent.database.requests import Request
from agent.database.transaction import Transaction
from agent.runtime.postgres import wire
from agent.runtime.postgres.connection import ServerConnection

_LOOKAHEAD_BYTES: Final = 128 * 1024


async def copy_out(transaction: Transaction, plan: StatementPlan, sql: bytes, shards: list[str]) -> None:
    """Stream each shard's rows in turn."""
    client, total = transaction.client, 0
    servers = await transaction.join_all(shards)
    await transaction.admit(servers, plan)
    sql = (await CrossShard(transaction, plan, Arguments(), Request(sql), shards).gather_plan(servers[0], scatters=True)).sql
    for server in servers:
        first = server is servers[0]
        request = wire.execute(for_shard(sql if first else without_header(sql), server.shard, transaction.plans.table.map)) + wire.FLUSH
        client.set_active(server)
        try:
            await server.send(request, 3, client, b"123ncC" + b"H" * (not first))
        finally:
            client.set_active(None)
        total += _row_count(server)
    client.send(wire.message(b"c") + wire.message(b"C", b"COPY %d\0" % total))


def _row_count(server: ServerConnection) -> int:
    return int(dict(server.result())[b"C"][5:-1])


async def copy_in(transaction: Transaction, plan: StatementPlan, sql: bytes) -> bytes:
    """Returns the command tag."""
    client, table = transaction.client, transaction.plans.table
    target = await routes.route(transaction, plan, Arguments())
    shard_map, head, last = table.map, b"", None
    if not plan.all_buckets:
        assert isinstance(target, ServerConnection)
        await routes.before(transaction, plan, target)
        statements = {target: sql}
    else:
        copy = await parsing(sql, lambda: CopyIn(sql, shard_map))
        servers = [target] if isinstance(target, ServerConnection) else await transaction.join_all(target)
        spans = len(servers) == 1 or (
            not await unable_to_prepare(servers) and (await transaction.isolation(servers[0])).startswith(b"read ")
        )
        if not spans:
            client.send(
                wire.message(
                    b"G", bytes([copy.binary]) + len(copy.columns).to_bytes(2, "big") + bytes([0, copy.binary]) * len(copy.columns)
                )
            )
            head, last = await _read_ahead(client)
            first, arguments = copy.plan(head)
            servers = await transaction.join_all(first.shards(arguments, table.owners)[:1])
        await transaction.admit(servers, plan)
        statements = {server: copy.guarded_sql(server.shard, shard_map, spans) for server in servers}
    replies = await together(server.exchange(wire.execute(text) + wire.FLUSH, 3) for server, text in statements.items())
    if last is None:
        client.send(wire.message(b"G", dict(replies[0])[b"G"]))
    total = await _feed(client, list(statements), head, last or await _next_message(client))
    await routes.after(transaction, plan, Arguments(), next(iter(statements)))
    return b"COPY %d" % total


async def _read_ahead(client: ClientConnection) -> tuple[bytes, tuple[bytes, bytes]]:
    head = bytearray()
    while (message := await _next_message(client))[0] == b"d" and len(head) < _LOOKAHEAD_BYTES:
        head += message[1]
    return bytes(head), message


async def _feed(client: ClientConnection, servers: list[ServerConnection], head: bytes, message: tuple[bytes, bytes]) -> int:
    """Pass the stream to every server until it ends or one of them fails."""
    results = [server.send(wire.message(b"d", head), 1) for server in servers]
    while message[0] == b"d" and not any(result.done() for result in results):
        data = wire.message(*message) + client.take_copy_data()
        for server in servers:
            server.write(data)
        for server in servers:
            await server.writable.wait()
        message = await _next_message(client)
    failed = [server for server, result in zip(servers, results, strict=True) if result.done()]
    for server in servers:
        if server not in failed:
            server.write((wire.message(b"f", b"another shard failed\0") if failed else wire.message(*message)) + wire.FLUSH)
    await together(results)
    return sum(_row_count(server) for server in sorted(servers, key=lambda server: server not in failed))


async def _next_message(client: ClientConnection) -> tuple[bytes, bytes]:
    while True:
        kind, body = await client.read_message()
        if kind in b"dcf":
            return kind, body
        if kind not in b"SH":
            raise wire.malformed(f"unexpected type {kind[0]} during COPY")
