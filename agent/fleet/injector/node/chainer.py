"""Keeps the CNI plugin in the node's network configuration, unless the container runtime turns out not to find its program.

A folder can look right and still not be the one that the runtime searches. The entry would then keep every new pod off the node. So if
a pod's network namespace appears and nothing runs the program, the entry is removed. The kubelet retries, and the pod starts.
"""

from pathlib import Path
from time import monotonic, sleep
from typing import Final

from agent.fleet.injector.node import chain
from agent.fleet.injector.node.folder_watch import CREATED, OPENED, FolderWatch
from agent.runtime.log import Logger

INTERVAL_S: Final = 1.0
FIRST_CALL_S: Final = 15.0
"""How long the plugins before ours may take to set up a pod's network."""


class Chainer:
    def __init__(self, program: Path, bin_dir: Path, conf_dir: Path, namespaces: Path, log: Logger) -> None:
        self._program = program
        self._bin_dir = bin_dir
        self._conf_dir = conf_dir
        self._namespaces = namespaces
        self._log = log
        self._opened: FolderWatch | None = None
        self._created: FolderWatch | None = None
        self._is_chained = False
        self._was_called = False
        self._call_due_at: float | None = None
        self._problem = ""
        self._stopping = False

    def stop(self) -> None:
        self._stopping = True

    def run(self) -> None:
        """Run until `stop`, without a daemon in this process. Raises OSError."""
        try:
            while not self._stopping:
                self.step(monotonic())
                sleep(INTERVAL_S)
        finally:
            self.close()

    def close(self) -> None:
        """Remove the entry. Raises OSError."""
        for watch in (self._opened, self._created):
            if watch is not None:
                watch.close()
        chain.uninstall(self._conf_dir)

    def step(self, now: float) -> None:
        """Call every second, because many network plugins rewrite their configuration whenever they start."""
        try:
            self._keep_chained(now)
        except (chain.CannotChain, OSError) as error:
            self._is_chained = False
            if self._problem != str(error):
                self._log.warning("CNI plugin not chained", subject=chain.PLUGIN, error=str(error))
            self._problem = str(error)
        else:
            self._is_chained, self._problem = True, ""

    def _keep_chained(self, now: float) -> None:
        self._opened = self._opened or FolderWatch(self._bin_dir, OPENED)
        self._created = self._created or FolderWatch(self._namespaces, CREATED)
        self._was_called |= chain.PLUGIN in self._opened.take()
        if self._created.take() and self._is_chained and self._call_due_at is None:
            self._call_due_at = now + FIRST_CALL_S
        if not self._was_called and self._call_due_at is not None and now >= self._call_due_at:
            chain.uninstall(self._conf_dir)
            raise chain.CannotChain("the runtime did not run the plugin for a new pod, so it does not search nodePlugin.binDir")
        try:
            if chain.install(self._program, self._bin_dir, self._conf_dir):
                self._log.info("CNI plugin chained")
        finally:
            self._opened.take()  # `install` opens the program too
