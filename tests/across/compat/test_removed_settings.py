"""`pilotfish check` names each setting that the last release had and this one lacks, and the upgrade page has its remedy."""

import json
import re
from collections import defaultdict

import pytest

from agent.app.yaml_walk import REMOVED_SETTINGS
from tests.across.compat.interface import load_record
from tests.across.compat.introspect import config_keys
from tests.harness.agent import ROOT
from tests.harness.command import pilotfish


@pytest.fixture(scope="module")
def removed():
    """The dotted paths that only the last release's schema has, without those inside a removed section."""
    current = defaultdict(set)
    for owner, key in config_keys():
        current[owner].add(key)
    record = load_record()
    paths = {f"{owner}.{key}" for owner in current for key in record.get(owner, set()) - current[owner]}
    return {path.removeprefix("config $.") for path in paths}


def test_each_removed_setting_has_a_remedy(removed):
    assert removed == set(REMOVED_SETTINGS)


def test_check_names_them_all_at_once(removed, tmp_path):
    config = defaultdict(dict)
    for path in removed:
        section, key = path.split(".")
        config[section][key] = 1
    file = tmp_path / "pilotfish.yaml"
    file.write_text(json.dumps(config))
    result = pilotfish("check", "--config", str(file))
    assert result.returncode != 0
    assert set(re.findall(r"([\w.]+) \(line 1\): this setting is gone; \w", result.stdout + result.stderr)) == removed


def test_the_upgrade_page_has_a_row_for_each(removed):
    table = (ROOT / "docs/operations/upgrading.md").read_text().partition("## Removed names")[2]
    assert removed <= set(re.findall(r"^\| `([\w.]+)`[^|]*\| \w", table, re.MULTILINE))
