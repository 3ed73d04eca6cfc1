"""Keeps the CNI plugin in the node's network configuration, unless the container runtime turns out not to find its program.

A folder can look right and still not be the one that the runtime searches. The entry would then keep every new pod off the node. So if
a pod's network namespace appears and nothing runs the program, the entry is removed. The kubelet retries, and the pod starts.
"""

import json
import os
from pathlib import Path
from time import monotonic, sleep
from typing import Any, Final

from agent.fleet.injector.node.folder_watch import CREATED, OPENED, FolderWatch
from agent.runtime.log import Logger

INTERVAL_S: Final = 1.0
FIRST_CALL_S: Final = 15.0
"""How long the plugins before ours may take to set up a pod's network."""
PLUGIN: Final = "pilotfish-cni"
ENTRY: Final = {"type": PLUGIN, "capabilities": {"io.kubernetes.cri.pod-annotations": True}}
CONFIG_SUFFIXES: Final = (".conf", ".conflist", ".json")
K3S_PROGRAM: Final = Path("cni")
"""In k3s's `data/current/bin`, each plugin is a relative link to this."""


class CannotChain(Exception):
    """The node's network configuration is left alone, for the reason in the message."""


def add_to_chain(program: Path, bin_dir: Path, conf_dir: Path) -> bool:
    """Append the plugin to the list that the container runtime uses, and return whether it was missing. Raises CannotChain and OSError."""
    configs = sorted(path for path in conf_dir.iterdir() if path.suffix in CONFIG_SUFFIXES)
    if not configs:
        raise CannotChain("the node has no CNI configuration yet")
    path = configs[0].resolve()
    text = path.read_bytes()
    config = _parse(text)
    if config is None:
        raise CannotChain(f"{path.name} is not a list of CNI plugins")
    primary = str(config["plugins"][0].get("type"))
    # Naming a program that the runtime cannot find would keep every new pod off the node.
    if not os.path.lexists(bin_dir / primary):  # on k3s it is a link to a folder that this container does not have
        raise CannotChain(f"the node's own plugin {primary} is not in nodePlugin.binDir, so the runtime looks elsewhere")
    if (bin_dir / primary).is_symlink() and (bin_dir / primary).readlink() == K3S_PROGRAM:
        raise CannotChain("nodePlugin.binDir is k3s's own bundle, but the runtime searches data/cni")
    installed = bin_dir / PLUGIN
    code = program.read_bytes()
    if not installed.exists() or installed.read_bytes() != code:
        _replace(installed, code, 0o755)
    if ENTRY in config["plugins"]:
        return False
    _write_plugins(path, text, config, [*_other_plugins(config), ENTRY])
    return True


def remove_from_chain(conf_dir: Path) -> None:
    """Remove the plugin from every list. Its program stays, because the runtime may still hold the old list. Raises OSError."""
    for path in conf_dir.iterdir():
        if path.is_file():
            text = path.read_bytes()
            config = _parse(text)
            if config is not None and _other_plugins(config) != config["plugins"]:
                _write_plugins(path.resolve(), text, config, _other_plugins(config))


def _parse(text: bytes) -> dict[str, Any] | None:
    """A list of plugins, or None for any other or a half-written file."""
    try:
        config = json.loads(text)
    except ValueError:
        return None
    plugins = config.get("plugins") if isinstance(config, dict) else None
    is_list = isinstance(plugins, list) and plugins and all(isinstance(plugin, dict) for plugin in plugins)
    return config if is_list else None


def _other_plugins(config: dict[str, Any]) -> list[dict[str, Any]]:
    return [plugin for plugin in config["plugins"] if plugin.get("type") != PLUGIN]


def _write_plugins(path: Path, read_text: bytes, config: dict[str, Any], plugins: list[dict[str, Any]]) -> None:
    """Write nothing if the file's owner has changed it since it was read."""
    text = json.dumps({**config, "plugins": plugins}, indent=2)
    _replace(path, text.encode(), path.stat().st_mode, read_text)


def _replace(path: Path, data: bytes, mode: int, expected: bytes | None = None) -> None:
    """Replace a file atomically and durably: after a power cut, an empty one would break the node's network."""
    temporary = path.with_name(f".{path.name}.pilotfish")
    with temporary.open("wb") as file:
        os.fchmod(file.fileno(), mode)
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
    if expected is None or path.read_bytes() == expected:
        temporary.replace(path)
    else:
        temporary.unlink()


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
        remove_from_chain(self._conf_dir)

    def step(self, now: float) -> None:
        """Call every second, because many network plugins rewrite their configuration whenever they start."""
        try:
            self._keep_chained(now)
        except (CannotChain, OSError) as error:
            self._is_chained = False
            if self._problem != str(error):
                self._log.warning("CNI plugin not chained", subject=PLUGIN, error=str(error))
            self._problem = str(error)
        else:
            self._is_chained, self._problem = True, ""

    def _keep_chained(self, now: float) -> None:
        self._opened = self._opened or FolderWatch(self._bin_dir, OPENED)
        self._created = self._created or FolderWatch(self._namespaces, CREATED)
        self._was_called |= PLUGIN in self._opened.take()
        if self._created.take() and self._is_chained and self._call_due_at is None:
            self._call_due_at = now + FIRST_CALL_S
        if not self._was_called and self._call_due_at is not None and now >= self._call_due_at:
            remove_from_chain(self._conf_dir)
            raise CannotChain("the runtime did not run the plugin for a new pod, so it does not search nodePlugin.binDir")
        try:
            if add_to_chain(self._program, self._bin_dir, self._conf_dir):
                self._log.info("CNI plugin chained")
        finally:
            self._opened.take()  # `install` opens the program too
