"""A sharded database behind a router, under clients that insert rows, and the faults of its shards."""

from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count

import psycopg

from agent.documents.storage.watchdog import WatchedSocket
from tests.harness.faults.cell import Deployment, RequestError
from tests.harness.faults.injection import paused
from tests.harness.postgres.server import PASSWORD, USER, PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.simulators.history.exactly_once import misapplied

SHARDS = ("a", "b")
SCHEMA = "CREATE TABLE orders (customer int, number int)"


class SqlShards(Deployment):
    """Each shard has a client, which keeps its connection until a statement fails."""

    def start(self):
        self.servers = {shard: self.enter_context(PostgresServer()) for shard in SHARDS}
        self.database = ShardedDatabase(self.folder, self.servers, tables={"orders": {"key": "customer"}})
        del self.database.section["connect_timeout"]
        self.database.init(SCHEMA)
        self.password = PASSWORD
        self.customers = {shard: next(self.database.keys_on(shard)) for shard in SHARDS}
        urls = {shard: f"postgresql://{USER}@{self.hosts_of(shard)}/{self.database.names[shard]}" for shard in SHARDS}
        self.router = self.enter_context(self.database.router(shards=urls, password_file=self.database.file("password", PASSWORD)))
        self.agents = {"router": self.router}
        self._connections = {}
        self._numbers = count()
        self._sent = set()
        self._acknowledged = set()

    def hosts_of(self, shard):
        return f"127.0.0.1:{self.servers[shard].port}"

    def clients(self):
        return {f"router {shard}": partial(self._request, shard) for shard in SHARDS}

    def _request(self, shard, timeout_s):
        number = next(self._numbers)
        self._sent.add(number)
        try:
            connection = self._connections.pop(shard, None) or self.router.connect(password=self.password, connect_timeout=int(timeout_s))
            with ExitStack() as on_failure, closing(WatchedSocket(connection.fileno())) as deadline:
                on_failure.callback(connection.close)
                deadline.start(timeout_s)
                connection.execute("INSERT INTO orders VALUES (%s, %s)", (self.customers[shard], number))
                on_failure.pop_all()
        except psycopg.Error as error:
            raise RequestError(str(error)) from None
        self._acknowledged.add(number)
        self._connections[shard] = connection

    def verify(self):
        with self.router.connect(password=self.password) as connection:
            stored = [number for (number,) in connection.execute("SELECT number FROM orders")]
        assert not misapplied(stored, self._acknowledged, self._sent - self._acknowledged)


class SqlShardsWithStandby(SqlShards):
    """Shard `b` has a synchronous standby."""

    def hosts_of(self, shard):
        if shard != "b":
            return super().hosts_of(shard)
        primary = self.servers[shard]
        self.standby = self.enter_context(PostgresServer(primary=primary))
        self.until_the_end = self.enter_context(ExitStack())
        primary.query("ALTER SYSTEM SET synchronous_standby_names = '*'")
        primary.query("SELECT pg_reload_conf()")
        return f"{super().hosts_of(shard)},127.0.0.1:{self.standby.port}"


def hung_shard(deployment):
    return paused(*(process.pid for process in deployment.servers["b"].processes()))


@contextmanager
def hung_shard_primary(deployment):
    deployment.until_the_end.enter_context(hung_shard(deployment))
    deployment.standby.query("SELECT pg_promote()")
    yield


@contextmanager
def shard_password_rotated(deployment):
    others = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid != pg_backend_pid()"
    with ExitStack() as stack:
        connections = [stack.enter_context(server.connect()) for server in deployment.servers.values()]
        for connection in connections:
            connection.execute(f"ALTER ROLE {USER} PASSWORD 'second'")
        deployment.database.file("password", "second")
        deployment.password = "second"
        for connection in connections:
            connection.execute(others)
    yield
