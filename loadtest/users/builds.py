"""Compiled builds of this checkout and of the previous release. `python -m loadtest.users.builds` makes both, and prints their folders."""

import argparse
import sys
from pathlib import Path

from loadtest.harness.builds import RELEASE, build, installed_release
from tests.across.compat.builds import CURRENT, Build

THIS_BUILD = "this build"


def current_build() -> Build:
    return Build(sys.executable, build(compiled=True))


def release_build(*, compiled: bool = True) -> Build:
    folder = installed_release()
    return Build(folder / ".venv/bin/python", build(compiled=compiled, root=folder))


def add_build_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--release", action="store_true", help=f"then also measure release {RELEASE}")
    parser.add_argument("--release-build", type=Path, metavar="FOLDER", help="the same, with this existing build of the release")
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--interpreted", action="store_true", help="compile nothing")
    which.add_argument("--build", type=Path, metavar="FOLDER", help="measure this earlier build, even if the checkout has changed since")


def chosen_builds(options: argparse.Namespace) -> dict[str, Build]:
    """By name, with this build first."""
    if options.build:
        builds = {THIS_BUILD: Build(sys.executable, options.build.resolve())}
    else:
        builds = {THIS_BUILD: CURRENT if options.interpreted else current_build()}
    if options.release_build:
        builds[RELEASE] = Build(sys.executable, options.release_build.resolve(), "sdk")
    elif options.release:
        builds[RELEASE] = release_build(compiled=not options.interpreted)
    return builds


if __name__ == "__main__":
    print(f"{THIS_BUILD}: {current_build().directory}", flush=True)
    print(f"{RELEASE}: {release_build().directory}")
