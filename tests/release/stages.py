"""The stages of `make release-check`. Each is a Makefile target, and consists of checks whose passes are remembered.

The checks compile once, and run each test module once. A check is repeated when its inputs change:

- `static` and `site`: any file.
- `test-released`: any file but the benchmarks.
- `dist`: the packaged sources, including the README, or `dist/`.
- `test-all` (the in-process folders), `compat`, `test-containers` and `test-wheel` (all other folders): each module runs again by itself.
  Its inputs are all files, except the test modules that it does not import and the pages that it does not name. A module with an unexpected
  skip also runs again. The benchmarks count only for the modules that mention `loadtest`.
- `test-kubernetes`: the inputs of any of its modules.

`test-kubernetes` and `test-containers` use interpreted agents.
"""

from tests.release.inputs import Checkout

STAGES = ("static", "site", "dist", "test-all", "compat", "test-released", "test-wheel", "test-kubernetes", "test-containers")
BY_MODULE = ("test-all", "test-wheel", "compat", "test-containers")
"""Each test module of these stages is a check. Any other stage is a single check."""

IN_PROCESS = ("architecture", "fuzz", "packaging", "property", "sim", "tla", "transcripts", "unit")
"""The installed build would not change the result of these folders."""
STAGE_OF_FOLDER = {
    **dict.fromkeys(IN_PROCESS, "test-all"),
    "compat": "compat",
    "kubernetes": "test-kubernetes",
    "containers": "test-containers",
}
NOT_PACKAGED = ("tests/", "docs/", "loadtest/", ".ci/", ".github/", "CHANGELOG.md", "CONTRIBUTING.md")


def stage_of(module: str) -> str:
    return STAGE_OF_FOLDER.get(module.split("/")[1], "test-wheel")


def checks_of(stage: str, checkout: Checkout) -> dict[str, str]:
    """The hash of each check's inputs, by the name of the check."""
    modules = sorted(module for module in checkout.modules if stage_of(module) == stage)
    if stage in BY_MODULE:
        return {module: checkout.digest(checkout.inputs_of(module)) for module in modules}
    if stage == "dist":
        inputs = {name for name in checkout.files if not name.startswith(NOT_PACKAGED)}
    elif modules:
        inputs = {name for module in modules for name in checkout.inputs_of(module)}
    elif stage == "test-released":
        inputs = {name for name in checkout.files if not name.startswith(("loadtest/", "docs/benchmarks/"))}
    else:
        inputs = checkout.files
    return {stage: checkout.digest(inputs)}
