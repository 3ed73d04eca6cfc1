"""Tells a slow version from a few slow keys.

A split by key assigns whole keys, so their requests are no independent samples: one long chat is slow at either version. The groups of
keys are independent, however. If the versions are equal, the slowest groups fall on the new one only by chance.
"""

from collections.abc import Mapping
from math import comb
from typing import Final

from agent.core.tally import KEYLESS
from agent.fleet.coordinator.rollouts.core.counts import Window
from agent.fleet.coordinator.rollouts.core.signals import Signal

PRIOR_REQUESTS: Final = 5
"""Good requests added to each group, so that one slow request does not make it the slowest."""
CUTS: Final = 4
"""The best of many cut-offs is about this much more likely to look significant than one."""
WORSE_THAN_BEFORE: Final = 2.0

Groups = Mapping[int, Window]


def is_widespread(signal: Signal, new: Groups, old: Groups, earlier: Groups, doubt: float) -> bool:
    """Whether the new version's bad requests have too many keys to be chance. `earlier` has all that the old version has served."""
    keyed = {group: window for group, window in new.items() if group < KEYLESS and signal.among(window)}
    if sum(map(signal.bad, keyed.values())) <= signal.bad(new.get(KEYLESS, Window())):
        return True
    new_rates = {group: _rate(signal, window) for group, window in keyed.items()}
    old_rates = [_rate(signal, window) for group, window in old.items() if group < KEYLESS and signal.among(window)]
    if CUTS * _chance(list(new_rates.values()), old_rates) <= doubt:
        return True
    # Few keys can never be significant. Then most of them must be the slowest of all, and slower than they were.
    worst = max(old_rates, default=0.0)
    before = {group: _share(signal, earlier.get(group, Window())) for group in keyed}
    worsened = [group for group, rate in new_rates.items() if rate > max(worst, WORSE_THAN_BEFORE * before[group])]
    return 2 * len(worsened) > len(keyed)


def _rate(signal: Signal, window: Window) -> float:
    return signal.bad(window) / (signal.among(window) + PRIOR_REQUESTS)


def _share(signal: Signal, window: Window) -> float:
    return signal.bad(window) / max(signal.among(window), 1)


def _chance(new: list[float], old: list[float]) -> float:
    """Return the lowest probability, over all cut-offs, that as many of the groups above it are the new version's (Fisher's exact test)."""
    everything, lowest = len(new) + len(old), 1.0
    for cut in set(new) - {0.0}:
        own, others = sum(rate >= cut for rate in new), sum(rate >= cut for rate in old)
        above = own + others
        ways = sum(comb(len(new), count) * comb(len(old), above - count) for count in range(own, min(above, len(new)) + 1))
        lowest = min(lowest, ways / comb(everything, above))
    return lowest
