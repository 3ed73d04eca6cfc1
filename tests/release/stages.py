"""The stages of `make release-check`. Each is a Makefile target, and consists of checks whose passes are remembered.

The stages leave out what `.ci/run` checks, because the release workflow runs that, and the tests marked `nightly`.
They compile once, and run each test module once. A check is repeated when its inputs change:

- `site`: any file.
- `dist`: the packaged sources, including the README, or `dist/`.
- `test-released`: any file but the pages, the benchmarks and the tests that need a cluster.
- `test-all` (the slow tests of the in-process folders), `test-kubernetes`, `test-containers` and `test-wheel` (all other
  folders): each module runs again by itself, if it had an unexpected skip or if its inputs have changed.
  `Checkout.inputs_of` lists those.

`test-kubernetes` and `test-containers` use interpreted agents.
"""

from tests.release.inputs import PAGE, SEPARATE_FOLDERS, Checkout

STAGES = ("site", "dist", "test-all", "test-released", "test-wheel", "test-kubernetes", "test-containers")
MARKERS = {
    "test-all": "slow and not nightly",
    "test-wheel": "not nightly",
    "test-kubernetes": "not nightly",
    "test-containers": "not nightly",
}
"""Selects the tests of the stages in which each module is a check. Any other stage is a single check."""

IN_PROCESS = ("architecture", "fuzz", "packaging", "property", "sim", "tla", "transcripts", "unit")
"""The installed build would not change the result of these folders."""
STAGE_OF_FOLDER = {
    **dict.fromkeys(IN_PROCESS, "test-all"),
    "compat": None,  # `.ci/run` runs all of it
    "kubernetes": "test-kubernetes",
    "containers": "test-containers",
}
NOT_PACKAGED = ("tests/", "docs/", "loadtest/", ".ci/", ".github/", "CHANGELOG.md", "CONTRIBUTING.md")


def stage_of(module: str) -> str | None:
    return STAGE_OF_FOLDER.get(module.split("/")[1], "test-wheel")


def checks_of(stage: str, checkout: Checkout) -> dict[str, str]:
    """The hash of each check's inputs, by the name of the check."""
    if stage in MARKERS:
        modules = sorted(module for module in checkout.modules if stage_of(module) == stage)
        return {module: checkout.digest(checkout.inputs_of(module)) for module in modules}
    inputs = checkout.files
    if stage == "dist":
        inputs = {name for name in inputs if not name.startswith(NOT_PACKAGED)}
    elif stage == "test-released":
        inputs = {name for name in inputs if not name.startswith(SEPARATE_FOLDERS) and not PAGE.fullmatch(name)}
    return {stage: checkout.digest(inputs)}
