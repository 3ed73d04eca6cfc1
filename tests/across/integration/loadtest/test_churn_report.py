"""The verdict of the soak with faults."""

import pytest

from loadtest.roleplay.churn_report import KEPT_KIB_MAX, Sample, trends

ERASED_PER_SAMPLE = 45


@pytest.mark.parametrize(("kib", "expected"), [(KEPT_KIB_MAX, []), (KEPT_KIB_MAX + 1, ["Tables, MiB"])])
def test_the_tables_may_grow_only_by_the_stated_cost_of_an_erased_user(kib, expected):
    def sample(number):
        erased = number * ERASED_PER_SAMPLE
        return Sample(number * 90.0, erased, 100.0, 40, erased * kib / 1024, 500, 20.0)

    fitted = trends([sample(number) for number in range(1, 61)])
    assert [series.name for series in fitted if series.grows] == expected
