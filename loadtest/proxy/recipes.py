"""Installs the manual's plugin recipes, so that benchmarks measure the code that users copy."""

import re
from pathlib import Path
from typing import Any

import yaml

from loadtest.harness import builds


def add_recipe(name: str, config: dict[str, Any], folder: Path) -> None:
    """`folder` is that of the agent's configuration file."""
    page = (builds.ROOT / "docs/guides/plugin-recipes.md").read_text(encoding="utf-8")
    code, entry = re.findall(rf"<!-- recipe: {name} -->\n```python\n(.*?)```\n\n```yaml\n(.*?)```", page, re.DOTALL)[0]
    (folder / f"{name}.py").write_text(code, encoding="utf-8")
    config.update(yaml.safe_load(entry))
