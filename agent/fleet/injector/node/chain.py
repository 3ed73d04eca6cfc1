"""Adds the CNI plugin to a node's network configuration, and removes it again."""

import json
import os
from pathlib import Path
from typing import Any, Final

PLUGIN: Final = "pilotfish-cni"
ENTRY: Final = {"type": PLUGIN, "capabilities": {"io.kubernetes.cri.pod-annotations": True}}
CONFIG_SUFFIXES: Final = (".conf", ".conflist", ".json")
K3S_PROGRAM: Final = Path("cni")
"""In k3s's `data/current/bin`, each plugin is a relative link to this."""


class CannotChain(Exception):
    """The node's network configuration is left alone, for the reason in the message."""


def install(program: Path, bin_dir: Path, conf_dir: Path) -> bool:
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


def uninstall(conf_dir: Path) -> None:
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
