"""Reloads the configuration on SIGHUP, on a file change, or on `POST /reload`."""

import asyncio
import os
from collections.abc import Coroutine
from pathlib import Path
from time import time
from typing import Any

from agent.app.agent import Agent
from agent.app.config_env import redact_substitutions
from agent.app.settings import ConfigError, compare, read_for_server
from agent.app.yaml_walk import Problem
from agent.core.statuses import ReloadStatus
from agent.proxy.plugins.loader import PluginError
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet
from agent.runtime.ticks import next_tick

WATCH_S = 1.0


class Reloader:
    """Validates the file, rejects changes that need a restart, applies the rest atomically and reports the result.

    The file is read and validated in a thread, because a large one takes as long as hundreds of requests.
    """

    def __init__(self, path: Path, agent: Agent, log: Logger) -> None:
        self.path = path
        self.agent = agent
        self.log = log
        self._mark = self._fingerprint()
        self._lock = asyncio.Lock()
        self._tasks = TaskSet()

    def start(self) -> None:
        """Begin to watch the file."""
        self._keep(self._watch())

    def request(self, cause: str) -> None:
        """Start a `reload` in the background."""
        self._keep(self.reload(cause))

    def _keep(self, work: Coroutine[Any, Any, object]) -> None:
        self._tasks.add(self.agent.loop.create_task(work))

    def stop(self) -> None:
        self._tasks.cancel()

    def _fingerprint(self) -> tuple[object, ...]:
        """Return the file's fingerprint, which also changes on a ConfigMap symlink swap or an editor's rename."""
        try:
            status = self.path.stat()
            return (os.path.realpath(self.path), status.st_dev, status.st_ino, status.st_mtime_ns, status.st_size)
        except OSError:
            return ()

    async def _watch(self) -> None:
        before = self._mark
        while True:
            await next_tick(WATCH_S)
            mark = self._fingerprint()
            # Wait until the file is stable: a partly written file can be valid but lack services.
            if mark and mark != self._mark and mark == before:
                self._mark = mark
                await self.reload("file changed")
            before = mark

    async def reload(self, cause: str) -> ReloadStatus:
        """Read the file again. The result is what `/reload`, `/status` and the metrics show."""
        async with self._lock:
            agent = self.agent
            changed: list[str] = []
            problems: list[str] = []
            try:
                loaded = await asyncio.to_thread(read_for_server, self.path, os.environ)
                settings = loaded.settings
                if loaded.empty and settings != agent.settings:  # what a failed `render > agent.yaml` leaves
                    raise ConfigError(str(self.path), [Problem("", "is empty; keeping the running configuration (write {} to clear it)")])
                loaded.log_warnings()
                edited = await asyncio.to_thread(agent.plugins.edited, agent.settings.plugins) if agent.settings.plugins else []
                changed, refused = compare(agent.settings, settings)
                # New settings may be meant for the new code.
                needs_new_code = any(settings.plugins[index : index + 1] != (agent.settings.plugins[index],) for index in edited)
                rebuilt = None if needs_new_code else agent.plugins.rebuild(agent.settings.plugins, settings.plugins)
                if rebuilt:
                    refused.remove("plugins")
                    changed = sorted({*changed, "plugins"})
                result = "refused" if refused or (edited and not changed) else "ok" if changed else "unchanged"
                problems = [f"{path}: changing it needs a restart" for path in refused]
                problems += [f"plugins[{index}].path: the plugin's code has changed, which needs a restart" for index in edited]
                if result == "ok":
                    agent.plugins.swap(rebuilt or {})
                    agent.install(settings)
                    agent.collector.on_reload()
            except ConfigError as error:
                result = "invalid"
                problems = [str(problem) for problem in error.problems]
            except PluginError as error:
                result = "invalid"
                problems = [redact_substitutions(str(error))]
            except Exception as error:  # an internal error must not stop the watcher
                result = "failed"
                problems = [f"{type(error).__name__}: {error}"]
            record = agent.reload
            record["counts"][result] += 1
            record["generation"] += result == "ok"
            record.update({"result": result, "at": time(), "problems": problems, "cause": cause})
            write = self.log.warning if problems else self.log.info
            write("configuration " + result, cause=cause, changed=changed, problems=problems)
            if cause == "SIGHUP" and agent.path.access_log is not None:
                agent.path.access_log.reopen()  # log rotation sends SIGHUP for this
            return record.copy()
