"""The tutorial's commands for one region, as written. tests/across/kubernetes runs the steps that need two clusters."""

import re

from tests.across.containers.cluster import new_cluster, restart_counts, terminal
from tests.across.containers.game import play_on_the_page
from tests.across.containers.shell import WAIT_S, build, run
from tests.harness.agent import ROOT
from tests.harness.tutorial import REGIONS, Step, steps
from tests.harness.wait import wait_until

NEED_TWO_CLUSTERS = ("Link the regions", "Lose a region")


def steps_in_one_region():
    """Both contexts name the same cluster, and each loop runs once, so it prints half of the page's output."""
    for section in re.split(r"(?m)^## \d+\. ", REGIONS):
        if not section.startswith(NEED_TWO_CLUSTERS):
            for step in steps(section):
                lines = step.expected.splitlines(keepends=True)
                expected = "".join(lines[: (len(lines) + 1) // 2]) if "in eu us" in step.command else step.expected
                yield Step(step.command.replace("in eu us", "in eu"), expected)


def play_in_a_browser(shell):
    """Turn on the browser listener as the game's README says, and make the page's requests."""
    readme = (ROOT / "examples/roleplay/README.md").read_text()
    commands = readme.partition("## The page's connection")[2].partition("```sh\n")[2].partition("```")[0]
    for command in commands.splitlines():
        shell.run(Step(command, ""))
    play_on_the_page()


def leftovers():
    names = run("kubectl get namespaces,clusterroles,clusterrolebindings,mutatingwebhookconfigurations --output name").split()
    return [name for name in names if "pilotfish" in name or "tavern" in name]


def test_one_region():
    build("full")
    with new_cluster("tutorial"), terminal("tutorial") as shell:
        for step in steps_in_one_region():
            if step.command.startswith("play "):
                wait_until(lambda: shell.attempt(Step("play eu Bob", "")) is None, "the game", WAIT_S, interval_s=2)
            if "uninstall" in step.command:
                play_in_a_browser(shell)
            assert restart_counts() == {}
            shell.run(step)
        wait_until(lambda: not leftovers(), "everything to be removed", WAIT_S, interval_s=2)
