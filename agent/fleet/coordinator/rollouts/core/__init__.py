"""Canary analysis: whether a new version is worse, and what to do next. Callers supply times and counts.

Real failures are correlated, so one window contributes at most half the required evidence for errors, and an eighth for latency. Cache hits
are excluded because the new version starts cold. Failures are counted against the requests that started, since failed and stopped streams
end sooner than complete ones.

Fixed error thresholds ignore a service's baseline, and repeating a significance test every few seconds would roll back most good
versions. A sequential likelihood ratio may be checked at any time instead (Ramdas et al., Statistical Science 38(4), 2023). The chance of
rolling back an equally good version stays within `wrong_at_most`, which is divided among the steps and the kinds of failure.
"""
