"""The result of a diagnostic rule."""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass

from agent.cli.messages import plain


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem (`what`) and its remedy (`do`). `grave` means that something is broken, not just suboptimal."""

    grave: bool
    what: str
    do: str


def failure(what: str, do: str) -> Finding:
    return Finding(grave=True, what=what, do=do)


def warning(what: str, do: str) -> Finding:
    return Finding(grave=False, what=what, do=do)


def print_findings(findings: Sequence[Finding], as_json: bool) -> None:
    if as_json:
        print(json.dumps([asdict(one) for one in findings], indent=2))
        return
    for one in findings:
        print(plain(f"{'!' if one.grave else '-'} {one.what}"), plain(f"    {one.do}"), sep="\n")
    if not findings:
        print("no problems found")
