"""The stages of `make release-check`. Each is a Makefile target, and consists of checks whose passes are remembered."""

from tests.release.inputs import Checkout

STAGES = ("static", "site", "dist", "test-all", "compat", "test-wheel", "test-kubernetes", "test-containers")
BY_MODULE = ("test-all", "test-wheel", "compat")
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
    else:
        inputs = checkout.files
    return {stage: checkout.digest(inputs)}
