"""`pilotfish check` names each setting that the last release had and this one lacks, and the upgrade page lists it."""

import json
import re
import typing
from collections import defaultdict
from itertools import product

import pytest
from msgspec import Struct

from agent.app.removed_settings import REMOVED_SETTINGS
from agent.app.yaml_walk import hints_of
from agent.framework.config import Settings
from tests.across.compat.interface import UPGRADE_PAGE, load_record
from tests.across.compat.introspect import config_keys
from tests.harness.command import pilotfish

CODE = re.compile("`(.+?)`")


@pytest.fixture(scope="module")
def removed():
    """The dotted paths that only the last release's schema has, without those inside a removed section, map keys or list indexes."""
    current = defaultdict(set)
    for owner, key in config_keys():
        current[owner].add(key)
    record = load_record()
    paths = {f"{owner}.{key}" for owner in current for key in record.get(owner, set()) - current[owner] if not key.startswith("=")}
    return {path.removeprefix("config $.") for path in paths}


def document_with(kind, paths):
    """A value of this type that sets each dotted path. Its lists have one item, and its maps have the key NAME."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin is tuple:
        return [document_with(arguments[0], paths)]
    if origin is dict:
        return {"NAME": document_with(arguments[1], paths)}
    if not (isinstance(kind, type) and issubclass(kind, Struct)):
        return document_with(arguments[0], paths)  # an optional section
    below = defaultdict(list)
    for path in paths:
        key, _, rest = path.partition(".")
        below[key].append(rest)
    return {key: 1 if rests == [""] else document_with(hints_of(kind)[key], rests) for key, rests in below.items()}


def test_check_names_them_all_at_once(removed, tmp_path):
    file = tmp_path / "pilotfish.yaml"
    file.write_text(json.dumps(document_with(Settings, removed)))
    result = pilotfish("check", "--config", str(file))
    assert result.returncode != 0
    output = re.sub(r"\.NAME|\[0\]", "", result.stdout + result.stderr)
    named = dict(re.findall(r"([\w.]+) \(line 1\): this setting is gone; delete it: (.+)", output))
    assert named.keys() == removed
    assert set(named.values()) == {remedy for section in REMOVED_SETTINGS.values() for remedy in section.values()}


def test_the_upgrade_page_lists_each(removed):
    table = UPGRADE_PAGE.read_text().partition("## Removed settings")[2].partition("\n#")[0]
    endings = []
    for sections, keys in re.findall(r"(?m)^\| (.+?) \| (.+?) \|$", table):
        endings += [f".{section.removesuffix('.NAME')}.{key}" for section, key in product(CODE.findall(sections), CODE.findall(keys))]
    assert {path for path in removed if not f".{path}".endswith(tuple(endings))} == set()
