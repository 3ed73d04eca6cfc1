"""Passive outlier detection, as in Envoy: ejects endpoints based on the outcomes of real requests.

Unless `outlier` is configured, only unusual failures eject an endpoint: a run that the better endpoints would have less than once in 10,000
times. Beside healthy replicas, that is five in a row over a second, or 16 at once. If a broken route fails a quarter of the calls on all
replicas, none is ejected for it. Three failures in a run are also unusual if their operation is known to succeed, and no other endpoint has
failed it for a minute. Another endpoint must be able to take the traffic. The ejected one returns after as little as 2 s if it was only
refusing connections, or if the others fail too or their latency doubles.
"""

from math import sqrt

from agent.proxy.routing.config import Outlier
from agent.proxy.routing.endpoint import Endpoint


class OutlierDetector:
    """Ejects endpoints, up to a cap. `Endpoint.finish` excludes rejections caused by the agent's own limits."""

    def __init__(self, config: Outlier) -> None:
        self.config = config
        self._next_at = 0.0

    def ejectable(self, endpoints: list[Endpoint], now: float) -> int:
        """Return how many more endpoints may be ejected. The cap is at least one."""
        cap = max(1, int(len(endpoints) * self.config.ejected_share_max))
        return cap - sum(1 for endpoint in endpoints if endpoint.ejected_until > now)

    def consecutive(self, endpoint: Endpoint) -> str:
        """Describe the consecutive-failure threshold that the endpoint has reached, or return an empty string."""
        config = self.config
        if config.consecutive_gateway and endpoint.consecutive_gateway >= config.consecutive_gateway:
            return f"{endpoint.consecutive_gateway} consecutive gateway errors"
        if config.consecutive_5xx and endpoint.consecutive_5xx >= config.consecutive_5xx:
            return f"{endpoint.consecutive_5xx} consecutive 5xx"
        return ""

    def eject(self, endpoint: Endpoint, now: float) -> float:
        """Eject an endpoint and return the duration in seconds."""
        endpoint.ejections += 1
        endpoint.ejected_total += 1
        seconds = min(self.config.ejection_base * endpoint.ejections, self.config.ejection_max)
        endpoint.ejected_until = now + seconds
        endpoint.ejected_at = now
        endpoint.forget_failures()
        return seconds

    def interval(self, endpoints: list[Endpoint], now: float) -> list[tuple[Endpoint, str]]:
        """Once per interval, return the success rate and latency outliers, worst first, and reset the windows."""
        if now < self._next_at:
            return []
        self._next_at = now + self.config.interval
        found = self._success_rate(endpoints) + self._latency(endpoints)
        for endpoint in endpoints:
            if endpoint.ejections and endpoint.ejected_until <= now and not endpoint.window_failures:
                endpoint.ejections -= 1
            endpoint.window_requests = 0
            endpoint.window_failures = 0
            endpoint.window_latency_s = 0.0
        return found

    def _success_rate(self, endpoints: list[Endpoint]) -> list[tuple[Endpoint, str]]:
        config = self.config
        if config.success_rate_stdev <= 0.0:
            return []
        counted = [endpoint for endpoint in endpoints if endpoint.window_requests >= config.success_rate_requests_min]
        if len(counted) < max(config.success_rate_hosts_min, 1):
            return []
        rates = [1.0 - endpoint.window_failures / endpoint.window_requests for endpoint in counted]
        mean = sum(rates) / len(rates)
        deviation = sqrt(sum((rate - mean) ** 2 for rate in rates) / len(rates))
        threshold = mean - config.success_rate_stdev * deviation
        worst = sorted(zip(rates, range(len(counted)), strict=True))
        return [
            (counted[index], f"success rate {rate:.1%} below {threshold:.1%}")
            for rate, index in worst
            if rate < threshold and deviation > 0.0
        ]

    def _latency(self, endpoints: list[Endpoint]) -> list[tuple[Endpoint, str]]:
        config = self.config
        if config.latency_factor <= 0.0:
            return []
        means = []
        for index, endpoint in enumerate(endpoints):
            good = endpoint.window_requests - endpoint.window_failures
            if good >= config.success_rate_requests_min:
                means.append((endpoint.window_latency_s / good, index))
        if len(means) < max(config.success_rate_hosts_min, 2):
            return []
        means.sort()
        median = means[len(means) // 2][0]
        return [
            (endpoints[index], f"mean latency {mean * 1000:.1f} ms over {config.latency_factor:g} x the median")
            for mean, index in reversed(means)
            if mean > config.latency_factor * median
        ]
