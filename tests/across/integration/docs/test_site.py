"""The manual builds as a searchable site, with strict link checking."""

import json
import shutil
import subprocess
import sys

import pytest

from tests.harness.agent import ROOT


def build(root, output):
    command = [sys.executable, "-m", "mkdocs", "build", "--site-dir", output]
    return subprocess.run(command, cwd=root, capture_output=True, text=True, check=False)


def test_every_page_is_searchable(tmp_path):
    built = build(ROOT, tmp_path)
    assert built.returncode == 0, built.stderr
    indexed = {entry["location"] for entry in json.loads((tmp_path / "search/search_index.json").read_text())["docs"]}
    assert {f"{page.parent.name}/{page.stem}/".replace("/README/", "/") for page in ROOT.glob("docs/*/*.md")} <= indexed
    assert (tmp_path / "source/CONTRIBUTING.md.txt").read_text() == (ROOT / "CONTRIBUTING.md").read_text()


@pytest.mark.parametrize("target", ["missing.md", "../README.md#missing", "../../missing.py"])
def test_broken_link_fails_the_build(tmp_path, target):
    shutil.copy(ROOT / "mkdocs.yml", tmp_path)
    shutil.copytree(ROOT / "docs/site", tmp_path / "docs/site")
    (tmp_path / "docs/README.md").write_text("# Home\n")
    (tmp_path / "docs/guides").mkdir()
    (tmp_path / "docs/guides/new.md").write_text(f"# New\n\n[link]({target})\n")
    built = build(tmp_path, tmp_path / "out")
    warnings = [line for line in built.stderr.splitlines() if line.startswith("WARNING")]
    assert built.returncode != 0
    assert len(warnings) == 1 and target in warnings[0], built.stderr
