"""``pilotfish plugin new`` makes a working plugin; ``pilotfish plugin list`` shows those that can be loaded."""

import argparse
import json
import os
import re
import sys
from pathlib import Path
from typing import Any

from agent.app.settings import ConfigError, load
from agent.cli.messages import fail
from agent.cli.plugin_template import filled
from agent.hooks import HOOKS, Plugin
from agent.proxy.plugins.loader import PluginError, bundled_names, find_plugin_class, installed


def add_arguments(parser: argparse.ArgumentParser) -> None:
    commands = parser.add_subparsers(dest="what", required=True, metavar="new|list")
    new = commands.add_parser("new", help="create a plugin package with tests and an example configuration")
    new.add_argument("name", help="lower-case letters, digits and dashes, such as rate-card")
    new.add_argument("--dir", type=Path, default=Path(), help="parent directory of the new package")
    listing = commands.add_parser("list", help="list bundled, installed and configured plugins")
    listing.add_argument("-c", "--config", type=Path, help="also list the plugins in this configuration file")
    listing.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    return make(args.name, args.dir) if args.what == "new" else show(args.config, args.json)


def make(name: str, directory: Path) -> int:
    """Create the plugin package. Return 2 if the name or directory is unusable."""
    if not re.fullmatch(r"[a-z][a-z0-9]*([-_][a-z0-9]+)*", name):
        return fail("plugin", f"found name {name!r}, expected lower-case letters, digits and dashes, such as rate-card", 2)
    if name.replace("-", "_") in bundled_names():
        return fail("plugin", f"{name!r} is the name of a bundled plugin", 2)
    package_dir = directory / name
    if package_dir.exists() and (not package_dir.is_dir() or any(package_dir.iterdir())):
        return fail("plugin", f"{package_dir} already exists", 2)
    try:
        for path, text in filled(name).items():
            file = package_dir / path
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text, encoding="utf-8")
    except OSError as error:
        return fail("plugin", error)
    print(f"{package_dir}: created. Next:\n  cd {package_dir}\n  python -m pytest\n  pilotfish check --config pilotfish.yaml")
    return 0


def show(config: Path | None, as_json: bool) -> int:
    """List plugins. Return 1 if a plugin fails to load, or 2 if the configuration does."""
    try:
        rows = found(config)
    except ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    if as_json:
        print(json.dumps(rows, indent=2))
    else:
        for row in rows:
            print(f"{row['name']:<16} {row['origin']}\n{'':16} {row['error'] or row['summary']}")
            if row["hooks"]:
                print(f"{'':16} {', '.join(row['hooks'])}")
    return 1 if any(row["error"] for row in rows) else 0


def found(config: Path | None) -> list[dict[str, Any]]:
    """Return every available plugin with its origin. Raises ConfigError."""
    bundled = bundled_names()
    rows = [_row(name, "", "bundled") for name in bundled]
    for point in sorted(installed(), key=lambda point: point.name):
        if point.name not in bundled:
            distribution = f"{point.dist.name} {point.dist.version}" if point.dist is not None else "?"
            rows.append(_row(point.name, "", f"installed: {distribution} ({point.value})"))
    if config is not None:
        settings = load(config, os.environ)
        rows.extend(_row(entry.name, entry.path, f"path: {entry.path}") for entry in settings.plugins if entry.path)
    return rows


def _row(name: str, path: str, origin: str) -> dict[str, Any]:
    row: dict[str, Any] = {"name": name, "origin": origin, "summary": "", "hooks": [], "error": ""}
    try:
        cls = find_plugin_class(name, path, name)
    except PluginError as error:
        row["error"] = f"failed to load: {error.message}"
        return row
    text = sys.modules[cls.__module__].__doc__ or cls.__doc__ or ""
    row["summary"] = text.strip().partition("\n")[0]
    row["hooks"] = [hook for hook in HOOKS if getattr(cls, hook) is not getattr(Plugin, hook)]
    return row
