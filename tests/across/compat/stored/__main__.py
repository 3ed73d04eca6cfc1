"""Let an installed release store each scenario's data, and save it as that release's archive."""

import argparse
import json
import tarfile
import tempfile
from functools import partial
from pathlib import Path

from packaging.version import Version

from tests.across.compat.builds import installed_build
from tests.across.compat.stored import (
    test_chat,
    test_completions,
    test_erasures,
    test_game,
    test_lifecycle,
    test_namesakes,
    test_shards,
    test_state,
)
from tests.across.compat.stored.fixtures import ARCHIVES, ENGINES, EXPECTED, SUFFIX


def on_each_engine(name, since, record):
    return [(f"{name}-{engine}", since, partial(record, engine=engine)) for engine in ENGINES]


SCENARIOS = [
    ("state", "0.1.0", test_state.record),
    ("shards", "0.2.0", test_shards.record),
    *on_each_engine("game", "0.2.0", test_game.record),
    *on_each_engine("chat", "0.3.0", test_chat.record),
    ("erasures", "0.3.0", test_erasures.record),
    *on_each_engine("lifecycle", "0.4.0", test_lifecycle.record),
    ("completions", "0.5.0", test_completions.record),
    ("namesakes", "0.9.0", test_namesakes.record),
]
"""Each scenario's name, the first release that has its features, and the function that stores its data."""


def anonymous(member):
    """Leaves out sockets and the like, and the names of this machine's users."""
    return member.replace(uid=0, gid=0, uname="", gname="", deep=False) if member.isfile() or member.isdir() else None


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.across.compat.stored", description=__doc__)
    parser.add_argument("release", type=installed_build, help="the folder of an installed release")
    release = parser.parse_args().release
    with tempfile.TemporaryDirectory() as directory:
        for name, since, record in SCENARIOS:
            if Version(release.version) >= Version(since):
                folder = Path(directory, name)
                folder.mkdir()
                (folder / EXPECTED).write_text(json.dumps(record(release, folder)))
        with tarfile.open(ARCHIVES / f"{release.version}{SUFFIX}", "w:xz") as archive:
            for folder in sorted(Path(directory).iterdir()):
                archive.add(folder, folder.name, filter=anonymous)


if __name__ == "__main__":
    main()
