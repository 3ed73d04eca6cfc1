"""The page names each annotation with its default."""

import re
from pathlib import Path

from agent.fleet.injector.annotations import FIELDS, parse_annotations
from agent.fleet.injector.config import SidecarConfig
from agent.fleet.injector.resources import fit

PAGE = (Path(__file__).resolve().parents[4] / "docs" / "getting-started" / "kubernetes.md").read_text(encoding="utf-8")


def test_every_annotation_is_documented_with_its_default() -> None:
    rows = dict(re.findall(r"^\| `(pilotfish\.io/[a-z-]+)` \| (?:`(.*?)`)? *\|", PAGE, re.MULTILINE))
    assert rows.pop("pilotfish.io/inject") == "true"
    assert list(rows) == list(FIELDS)
    documented = parse_annotations({name: text for name, text in rows.items() if text}, SidecarConfig())
    spec = {"containers": [{}]}
    assert fit(documented, spec, ()) == fit(SidecarConfig(), spec, ())
    for name, text in rows.items():
        default = getattr(SidecarConfig(), FIELDS[name])
        assert text or default in ("", ()), name
