"""Metric definitions, and the families built from them at each scrape.

Only defined metrics can be exported. Label values must be bounded: never use paths, hosts or clients.
"""

from typing import Any, Final

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, InfoMetricFamily, Metric

from agent.core import former_names

COUNTER: Final = "counter"
GAUGE: Final = "gauge"
HISTOGRAM: Final = "histogram"
INFO: Final = "info"


MetricDefinitions = dict[str, tuple[str, tuple[str, ...], str]]
"""Metric name to (type, label names, help text)."""

_FAMILIES: Final[dict[str, Any]] = {COUNTER: CounterMetricFamily, GAUGE: GaugeMetricFamily, HISTOGRAM: HistogramMetricFamily}


class Families:
    """The metrics of one scrape, under construction."""

    def __init__(self, definitions: MetricDefinitions) -> None:
        self._definitions = definitions
        self._families: dict[str, Any] = {}

    def _family(self, name: str) -> Any:
        family = self._families.get(name)
        if family is None:
            kind, labels, meaning = self._definitions[name]
            family = self._families[name] = _FAMILIES[kind](name, meaning, labels=labels)
        return family

    def add(self, name: str, labels: tuple[str, ...], value: float) -> None:
        """One sample of a counter or gauge."""
        self._family(name).add_metric(labels, value)

    def add_histogram(self, name: str, labels: tuple[str, ...], buckets: list[Any], total: float) -> None:
        """One histogram; `buckets` (bound, count, and if need be an exemplar) are cumulative, the last one's bound is +Inf."""
        self._family(name).add_metric(labels, buckets, total)

    def add_info(self, name: str, value: dict[str, str]) -> None:
        """Add an info metric with these labels."""
        self._families[name] = InfoMetricFamily(name, self._definitions[name][2], value=value)

    def metrics(self) -> list[Metric]:
        """In definition order, followed by the renamed ones under their former names."""
        current = [self._families[name] for name in self._definitions if name in self._families]
        return current + [_renamed(one, former_names.METRICS[one.name]) for one in current if one.name in former_names.METRICS]


def _renamed(metric: Metric, name: str) -> Metric:
    copy = Metric(name, f"The former name of {metric.name}", metric.type)
    copy.samples = [sample._replace(name=name + sample.name.removeprefix(metric.name)) for sample in metric.samples]
    return copy
