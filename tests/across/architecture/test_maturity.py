"""The README, each component's page and the list of generated tests agree on what is stable."""

import re
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[3]
PAGE_LABEL = re.compile(r"\[Maturity\]\(\S+\): \*\*(\w+)\*\*")


class Component(NamedTuple):
    name: str
    page: str
    label: str


def table_rows(page: str, header: str) -> list[list[str]]:
    """The cells of each row of the table that starts with `header`."""
    text = (ROOT / page).read_text(encoding="utf-8")
    table = text[text.index(header) :].partition("\n\n")[0]
    return [line.strip("| ").split(" | ") for line in table.splitlines()[2:]]


def components() -> list[Component]:
    found = []
    for link, _, label in table_rows("README.md", "| Component | What it does | Maturity |"):
        name, page = link.strip("[)").split("](")
        found.append(Component(name, page, label))
    return found


def label_below_title(page: str) -> str | None:
    paragraphs = (ROOT / page).read_text(encoding="utf-8").split("\n\n")
    label = PAGE_LABEL.fullmatch(paragraphs[1])
    return label[1] if label else None


def test_each_component_is_stable_or_beta() -> None:
    assert {component.label for component in components()} <= {"stable", "beta"}


def test_each_page_opens_with_the_readmes_label() -> None:
    in_readme = {component.page: component.label for component in components()}
    assert {page: label_below_title(page) for page in in_readme} == in_readme


def test_each_stable_component_names_a_generated_test() -> None:
    tested = {row[0] for row in table_rows("docs/internals/testing.md", "| Component | Test |")}
    stable = {component.name for component in components() if component.label == "stable"}
    assert stable <= tested <= {component.name for component in components()}
