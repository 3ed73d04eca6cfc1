"""Finds the example configurations and programs of a release."""

import re
from collections.abc import Iterator
from pathlib import Path


def blocks(page: Path, language: str) -> list[str]:
    return re.findall(rf"^```{language}\n(.*?)^```", page.read_text(encoding="utf-8"), re.DOTALL | re.MULTILINE)


def configurations(release: Path) -> Iterator[tuple[str, str]]:
    """Yield the name and text of each file in `config/`, and of each YAML block in the manual except chart values."""
    for path in sorted(release.glob("config/*.yaml")):
        yield f"config/{path.name}", path.read_text(encoding="utf-8")
    for page in sorted(release.glob("docs/*/*.md")):
        for number, block in enumerate(blocks(page, "yaml"), 1):
            if not re.match(r"#.*values\.yaml", block):
                yield f"{page.relative_to(release / 'docs')}#{number}", block
