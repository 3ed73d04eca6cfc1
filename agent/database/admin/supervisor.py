"""Watches the shards, resumes interrupted operations and rebalances. The leading coordinator runs it, or an agent without one."""

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from time import time
from typing import Final

from msgspec.structs import replace

from agent.core.backoff import Backoff
from agent.database.admin import operations, prepared
from agent.database.admin.cluster import FAILURES, OPERATOR_LOCK, Busy, Cluster, lock_holders
from agent.database.admin.status import read_status
from agent.database.config import DatabaseConfig
from agent.database.messages import DatabaseStatus
from agent.database.sql.shard_map import Move
from agent.runtime.log import Logger

_INTERVAL_S: Final = 5.0
_IN_DOUBT_S: Final = 1.0
_BACKOFF_MAX_S: Final = 600.0


def _in_thread[T](work: Callable[[], T]) -> Awaitable[T]:
    """Unlike `asyncio.to_thread`, this does not delay the exit of the process. Every operation survives a crash."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, name="database-admin", daemon=True).start()
    return asyncio.wrap_future(future)


class Supervisor:
    def __init__(self, config: DatabaseConfig, log: Logger) -> None:
        self.config = config
        self.status = DatabaseStatus()
        self._log = log
        self._failure = ""

    async def run(self) -> None:
        due = asyncio.Event()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._observe(due))
                tasks.create_task(self._act(due))
        finally:
            self.status = DatabaseStatus()

    async def _observe(self, due: asyncio.Event) -> None:
        while True:
            try:
                status, has_work = await _in_thread(self._read)
                self.status = replace(status, error=self._failure if status.unfinished or status.proposed else "")
                if has_work:
                    due.set()
            except FAILURES as error:
                shards = [replace(shard, up=False) for shard in self.status.shards]
                self.status = replace(self.status, error=str(error), shards=shards)
            await asyncio.sleep(_INTERVAL_S)

    def _read(self) -> tuple[DatabaseStatus, bool]:
        with Cluster(self.config, exclusive=False) as cluster:
            status = read_status(cluster)
            outdated = not cluster.map.schema.is_current
            if cluster.map.schema.can_be_served:
                prepared.finish_all(cluster, _IN_DOUBT_S)
                prepared.forget_finished(cluster)
            has_work = outdated or status.unfinished or self._may_rebalance(cluster, status)
            if not has_work or not all(shard.up for shard in status.shards):
                return status, False
            operators = cluster[cluster.map.home].run(t"SELECT 1 FROM {lock_holders(OPERATOR_LOCK):q}")
            return status, not operators

    def _may_rebalance(self, cluster: Cluster, status: DatabaseStatus) -> bool:
        policy = self.config.rebalance
        is_due = time() >= cluster.map.rebalanced_at + policy.interval
        return policy.apply and is_due and bool(status.proposed) and not cluster.map.importing

    async def _act(self, due: asyncio.Event) -> None:
        loop = asyncio.get_running_loop()
        backoff = Backoff(_INTERVAL_S, _BACKOFF_MAX_S)

        def log_step(move: Move, step: str) -> None:
            self._log.info("database_move", buckets=list(move.buckets), source=move.source, target=move.target, step=step)

        def progress(move: Move, step: str) -> None:
            loop.call_soon_threadsafe(log_step, move, step)

        def work() -> None:
            with Cluster(self.config) as cluster:
                if self._may_rebalance(cluster, status := read_status(cluster)):
                    operations.start_moves(cluster, status.proposed)
                    operations.run_pending(cluster, progress)
                else:
                    operations.resume(cluster, progress)

        while await due.wait():
            try:
                await _in_thread(work)
                self._failure = ""
                backoff.reset()
            except Busy:
                pass
            except FAILURES as error:
                self._failure = str(error)
                self._log.warning("database_operation_failed", error=self._failure)
                await _in_thread(lambda: operations.recover_after_failure(self.config))
                await asyncio.sleep(backoff.next_s())
            due.clear()
