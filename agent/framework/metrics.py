"""Metric declarations, and the families built from them at each scrape.

A feature's `metrics` module declares each metric once, on the source that has its value:

    METRICS: Final[MetricDefinitions] = {}
    POOL: MetricSource["Pool"] = MetricSource(METRICS, "shard")
    POOL.gauge("pilotfish_pool_idle", "Idle connections", lambda pool: len(pool.idle))
    POOL.counter("pilotfish_pool_errors", "Errors by reason", lambda pool: pool.errors, by="reason")

At a scrape, the feature calls `POOL.collect(families, pool, shard_name)` for each pool.

Only declared metrics can be exported. Label values must be bounded: never use paths, hosts or clients.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, Protocol, TypeAlias, TypeVar

if TYPE_CHECKING:  # the first scrape imports them, because they would delay start-up
    from prometheus_client.core import Metric
    from prometheus_client.samples import Exemplar

COUNTER: Final = "counter"
GAUGE: Final = "gauge"
HISTOGRAM: Final = "histogram"
INFO: Final = "info"


MetricDefinitions = dict[str, tuple[str, tuple[str, ...], str]]
"""Metric name to (type, label names, help text)."""


class Families:
    """The metrics of one scrape, under construction."""

    def __init__(self, definitions: MetricDefinitions) -> None:
        from prometheus_client import core

        self._classes: dict[str, Any] = {
            COUNTER: core.CounterMetricFamily,
            GAUGE: core.GaugeMetricFamily,
            HISTOGRAM: core.HistogramMetricFamily,
            INFO: core.InfoMetricFamily,
        }
        self._definitions = definitions
        self._families: dict[str, Any] = {}

    def _family(self, name: str) -> Any:
        family = self._families.get(name)
        if family is None:
            kind, labels, meaning = self._definitions[name]
            family = self._families[name] = self._classes[kind](name, meaning, labels=labels)
        return family

    def add(self, name: str, labels: tuple[str, ...], value: float) -> None:
        """One sample of a counter or gauge."""
        self._family(name).add_metric(labels, value)

    def add_histogram(self, name: str, labels: tuple[str, ...], buckets: list[Any], total: float) -> None:
        """One histogram; `buckets` (bound, count, and if need be an exemplar) are cumulative, the last one's bound is +Inf."""
        self._family(name).add_metric(labels, buckets, total)

    def add_info(self, name: str, value: dict[str, str]) -> None:
        """Add an info metric with these labels."""
        self._families[name] = self._classes[INFO](name, self._definitions[name][2], value=value)

    def metrics(self) -> list["Metric"]:
        """In definition order."""
        return [self._families[name] for name in self._definitions if name in self._families]


class Distribution(Protocol):
    """A histogram's value, such as `agent.core.histogram.Histogram`."""

    total: float

    def cumulative(self) -> list[Any]: ...


class Buckets:
    """A `Distribution` from plain counts: one for each upper bound, and one for larger values."""

    def __init__(self, bounds: Sequence[float], counts: Sequence[int], total: float) -> None:
        self.total = total
        self._buckets: list[Any] = list(zip([*map(str, bounds), "+Inf"], accumulate(counts), strict=True))

    def add_exemplar(self, index: int, exemplar: "Exemplar") -> None:
        self._buckets[index] = (*self._buckets[index][:2], exemplar)

    def cumulative(self) -> list[Any]:
        return self._buckets


Source = TypeVar("Source")
Value = TypeVar("Value")
Labels = str | tuple[str, ...]
Samples: TypeAlias = Mapping[Any, Value] | Iterable[tuple[Labels, Value]] | Value | None
"""One value or, for a metric with `by`, a mapping or pairs from those labels' values to a value. None leaves the metric out."""


class _Declaration(NamedTuple):
    name: str
    kind: str
    read: Callable[[Any], Any]
    by: tuple[str, ...]


class MetricSource(Generic[Source]):
    """Declares the metrics that are read from one type of object. `labels` tell such objects apart.

    The order of declaration, across all sources of `definitions`, is the order in a scrape and in the reference.
    """

    def __init__(self, definitions: MetricDefinitions, *labels: str) -> None:
        self._definitions = definitions
        self._labels = labels
        self._declarations: list[_Declaration] = []

    def counter(self, name: str, help_text: str, read: Callable[[Source], Samples[float]], by: Labels = ()) -> None:
        self._declare(COUNTER, name, help_text, read, by)

    def gauge(self, name: str, help_text: str, read: Callable[[Source], Samples[float]], by: Labels = ()) -> None:
        self._declare(GAUGE, name, help_text, read, by)

    def histogram(self, name: str, help_text: str, read: Callable[[Source], Samples[Distribution]], by: Labels = ()) -> None:
        self._declare(HISTOGRAM, name, help_text, read, by)

    def info(self, name: str, help_text: str, read: Callable[[Source], tuple[str, ...]], by: Labels) -> None:
        """`read` returns the values of the labels in `by`."""
        self._declare(INFO, name, help_text, read, by)

    def _declare(self, kind: str, name: str, help_text: str, read: Callable[[Source], object], by: Labels) -> None:
        if name in self._definitions:
            raise ValueError(f"the metric {name} is declared twice")
        self._definitions[name] = (kind, (*self._labels, *_as_tuple(by)), help_text)
        self._declarations.append(_Declaration(name, kind, read, _as_tuple(by)))

    def collect(self, families: Families, source: Source, *labels: str) -> None:
        """Add one object's samples to a scrape. `labels` are the values of the source's labels."""
        for name, kind, read, by in self._declarations:
            found = read(source)
            if found is None:
                continue
            if kind == INFO:
                families.add_info(name, dict(zip(by, found, strict=True)))
                continue
            for own_labels, value in _pairs(found) if by else [((), found)]:
                all_labels = (*labels, *_as_tuple(own_labels))
                if kind == HISTOGRAM:
                    families.add_histogram(name, all_labels, value.cumulative(), value.total)
                else:
                    families.add(name, all_labels, value)


def _as_tuple(labels: Labels) -> tuple[str, ...]:
    return (labels,) if isinstance(labels, str) else labels


def _pairs(samples: Mapping[Labels, Any] | Iterable[tuple[Labels, Any]]) -> Iterable[tuple[Labels, Any]]:
    return samples.items() if isinstance(samples, Mapping) else samples
