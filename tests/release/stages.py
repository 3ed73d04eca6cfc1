"""The stages of `make release-check`, which together run every test."""

from typing import NamedTuple

FOLDERS = ("proxy", "cache", "cluster", "consensus", "documents", "database", "fleet", "roleplay", "across")
"""The folders of tests: one for each subsystem, and one for what crosses them."""


class Stage(NamedTuple):
    variables: tuple[str, ...] = ()
    needs_wheel: bool = False


STAGES = {
    "site": Stage(),
    "dist": Stage(),
    **{f"test-{folder}": Stage(("BUILD=wheel", "ARGS=--strict-skips"), needs_wheel=True) for folder in FOLDERS},
    "compare-released": Stage(),
    "test-released": Stage(),
    "test-kubernetes": Stage(),
    "test-containers": Stage(("COMPILE=dist",), needs_wheel=True),
}
"""By Makefile target."""
