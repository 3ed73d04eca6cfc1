"""Canary analysis: whether a new version is worse, and what to do next. Callers supply times and counts.

Real failures are correlated, so one window contributes at most half the required evidence for errors, and an eighth for latency. Cache hits
are excluded because the new version starts cold. Failures are counted against the requests that started, since failed and stopped streams
end sooner than complete ones.
"""
