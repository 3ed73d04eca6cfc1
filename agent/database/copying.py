"""COPY from the client to the shards."""

from typing import Final

from agent.database import routes
from agent.database.client import ClientConnection
from agent.database.commit import together, unable_to_prepare
from agent.database.plan_cache import parsing
from agent.database.postgres import wire
from agent.database.postgres.connection import ServerConnection
from agent.database.sql.copy_in import CopyIn
from agent.database.sql.plan import Arguments, StatementPlan
from agent.database.transaction import Transaction

_LOOKAHEAD_BYTES: Final = 128 * 1024
Message = tuple[bytes, bytes]


def _row_count(server: ServerConnection) -> int:
    return int(dict(server.result())[b"C"][5:-1])


async def copy_in(transaction: Transaction, plan: StatementPlan, sql: bytes) -> bytes:
    """Pass the client's stream to the shards, and return the command tag."""
    client = transaction.client
    target = await routes.route(transaction, plan, Arguments())
    if plan.all_buckets:
        servers = [target] if isinstance(target, ServerConnection) else await transaction.join_all(target)
        statements, head, following = await _plan_sharded_copy(transaction, plan, sql, servers)
        await routes.before_spread(transaction, plan, Arguments())
    else:
        assert isinstance(target, ServerConnection)
        await routes.before(transaction, plan, target)
        statements, head, following = {target: sql}, b"", None
    replies = await together(server.exchange(wire.execute(text) + wire.FLUSH, 3) for server, text in statements.items())
    if following is None:
        client.send(wire.message(b"G", dict(replies[0])[b"G"]))
        following = await _next_message(client)
    total = await _feed(client, list(statements), head, following)
    await routes.after(transaction, plan, Arguments(), next(iter(statements)))
    await transaction.check_supplied_ids()  # drivers expect no error after the end of a COPY
    return b"COPY %d" % total


async def _plan_sharded_copy(
    transaction: Transaction, plan: StatementPlan, sql: bytes, servers: list[ServerConnection]
) -> tuple[dict[ServerConnection, bytes], bytes, Message | None]:
    """Each server's statement. A transaction that can write to only one shard reads ahead to the first row's key.

    Then this also returns the data so far, and the message after it.
    """
    table = transaction.plans.table
    shard_map = table.map
    copy = await parsing(sql, lambda: CopyIn(sql, shard_map))
    head, following = b"", None
    may_span = len(servers) == 1 or await _may_write_several(transaction, servers)
    if not may_span:
        transaction.client.send(_copy_in_response(copy))
        head, following = await _read_ahead(transaction.client)
        first_row, arguments = copy.plan(head)
        servers = await transaction.join_all(first_row.shards(arguments, table.owners)[:1])
    await transaction.admit(servers, plan)
    return {server: copy.guarded_sql(server.shard, shard_map, may_span) for server in servers}, head, following


async def _may_write_several(transaction: Transaction, servers: list[ServerConnection]) -> bool:
    if await unable_to_prepare(servers):
        return False
    level = await transaction.isolation(servers[0])
    return level.startswith(b"read ")


def _copy_in_response(copy: CopyIn) -> bytes:
    column_formats = bytes([0, copy.binary]) * len(copy.columns)
    return wire.message(b"G", bytes([copy.binary]) + len(copy.columns).to_bytes(2, "big") + column_formats)


async def _read_ahead(client: ClientConnection) -> tuple[bytes, Message]:
    head = bytearray()
    while (message := await _next_message(client))[0] == b"d" and len(head) < _LOOKAHEAD_BYTES:
        head += message[1]
    return bytes(head), message


async def _feed(client: ClientConnection, servers: list[ServerConnection], head: bytes, message: Message) -> int:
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
    ending = wire.message(b"f", b"another shard failed\0") if failed else wire.message(*message)
    for server in servers:
        if server not in failed:
            server.write(ending + wire.FLUSH)
    await together(results)
    failed_first = sorted(servers, key=lambda server: server not in failed)  # their errors are the cause
    return sum(_row_count(server) for server in failed_first)


async def _next_message(client: ClientConnection) -> Message:
    while True:
        kind, body = await client.read_message()
        if kind in b"dcf":
            return kind, body
        if kind not in b"SH":
            raise wire.malformed(f"unexpected type {kind[0]} during COPY")
