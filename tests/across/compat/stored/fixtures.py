"""Saves a release's stores in an archive, and opens them again."""

import json
import subprocess
import tarfile
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.across.compat.builds import CURRENT, group_configs
from tests.harness.agent import ROOT
from tests.harness.postgres.server import PostgresServer
from tests.harness.programs import require_program

ARCHIVES = ROOT / "tests/vectors/stored"
SUFFIX = ".tar.xz"
EXPECTED = "expected.json"
ENGINES = ("sqlite", "postgres")
DOCUMENTS_DUMP = "documents.sql"

each_engine = pytest.mark.parametrize("engine", ENGINES)


class Scenario(NamedTuple):
    folder: Path
    expected: Any
    """What the scenario's `record` function returned."""


class SavedRelease(NamedTuple):
    archive: Path
    workspace: Path

    def scenario(self, name):
        with tarfile.open(self.archive) as archive:
            members = [member for member in archive if member.name.split("/")[0] == name]
            archive.extractall(self.workspace, members, filter="data")
        folder = self.workspace / name
        return Scenario(folder, json.loads((folder / EXPECTED).read_text()))


@cache
def scenarios_in(archive):
    with tarfile.open(archive) as opened:
        return {name.split("/")[0] for name in opened.getnames()}


def each_release(scenario):
    """Marks a test to run with each release that could store this scenario, as `saved`."""
    archives = [archive for archive in sorted(ARCHIVES.glob(f"*{SUFFIX}")) if scenario in scenarios_in(archive)]
    return pytest.mark.parametrize("saved", archives, ids=lambda archive: archive.name.removesuffix(SUFFIX), indirect=True)


def dump(url, file):
    subprocess.run([require_program("pg_dump"), "--file", file, url], check=True, timeout=120)


def load(url, sql):
    command = [require_program("psql"), "--quiet", "--no-psqlrc", "--set", "ON_ERROR_STOP=1", url]
    subprocess.run(command, input=sql, text=True, stdout=subprocess.DEVNULL, check=True, timeout=120)


def agent_config(folder, **documents):
    """A consensus group of one, which has its documents in `folder` too unless they are on PostgreSQL."""
    (config,) = group_configs(folder, 1)
    location = {} if "postgres" in documents else {"data": str(folder / "documents")}
    return config | {"documents": location | documents}


@contextmanager
def saved_store(folder, engine, **documents):
    """Yields an agent's configuration. All that the agent stores ends up in `folder`."""
    if engine == "sqlite":
        yield agent_config(folder, **documents)
        return
    with PostgresServer() as server:
        yield agent_config(folder, postgres=server.url(), **documents)
        dump(server.url(), folder / DOCUMENTS_DUMP)


@contextmanager
def opened_store(folder, engine, **documents):
    """Yields the configuration of an agent on the data that `saved_store` has left in `folder`."""
    if engine == "sqlite":
        yield agent_config(folder, **documents)
        return
    with PostgresServer() as server:
        load(server.url(), (folder / DOCUMENTS_DUMP).read_text())
        yield agent_config(folder, postgres=server.url(), **documents)


def restored_config(backup, folder, **documents):
    """The configuration of a new agent in `folder`, into which the working tree has restored `backup`."""
    config, file = agent_config(folder / "restored", **documents), folder / "restored.yaml"
    file.write_text(json.dumps(config))
    CURRENT.run("-m", "agent", "backup", "verify", backup)
    CURRENT.run("-m", "agent", "backup", "restore", backup, "--config", file)
    return config
