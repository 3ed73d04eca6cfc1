"""The documented table of data types matches the code."""

import re
from pathlib import Path

from agent.cache.objects.core.policy import DATA_TYPES
from agent.core.units import quantity

PAGE = Path(__file__).resolve().parents[4] / "docs" / "guides" / "objects.md"


def test_table_matches_the_data_types() -> None:
    rows = [[cell.strip() for cell in line.strip("|\n").split("|")] for line in PAGE.read_text().splitlines() if line.startswith("| ")]
    table = {row[0]: row[1:] for row in rows if row[0] in DATA_TYPES}
    assert set(table) == set(DATA_TYPES)
    for name, (ttl, stale, negative, write, coherence, above, tiers, affinity, weight) in table.items():
        policy = DATA_TYPES[name]
        assert [quantity(text, "duration") for text in (ttl, stale, negative)] == [policy.ttl_s, policy.stale_s, policy.negative_s], name
        assert (write, coherence, affinity) == (policy.write, policy.coherence, policy.affinity), name
        assert int(above) == policy.compress_above and float(weight) == policy.weight
        assert set(re.split(", ", tiers)) == policy.tiers
