"""Reads the JSON that Prometheus's query API, Grafana's, and CloudWatch's `get-metric-data` and `get-metric-statistics` return."""

import json
import re
from collections.abc import Iterator
from math import isfinite
from typing import Any, Final

from agent.fleet.coordinator.timeseries.times import parse_time

_DECORATION: Final = re.compile(r"^(?:```|//|#).*", re.MULTILINE)
"""Code fences and comment lines around pasted JSON."""
_START: Final = re.compile(r'\s*(\[\s*)?\{\s*"[^"\n]*"\s*:')
_SPACE: Final = re.compile(r"\s*")
_STATISTICS: Final = ("Average", "Sum", "Maximum", "Minimum", "SampleCount")
_SERVICE_LABELS: Final = ("service", "service_name", "app", "job")
_EXPECTED: Final = (
    "the JSON of a Prometheus range query, of Grafana's data frames, or of CloudWatch's get-metric-data or get-metric-statistics"
)

Series = tuple[tuple[str, str], list[tuple[object, object]]]
"""(service, metric), and unparsed (time, value) pairs."""


def is_json(text: str) -> bool:
    return _START.match(_DECORATION.sub("", text[:10_000])) is not None


def read_json(text: str, name: str) -> dict[tuple[str, str], list[tuple[float, float]]]:
    """Series by (service, metric). The file may hold several responses, in a list or one after another. Raises ValueError."""
    series: dict[tuple[str, str], list[tuple[float, float]]] = {}
    try:
        for document in _documents(_DECORATION.sub("", text)):
            for key, pairs in _series(document):
                points = [(_time(at), number) for at, value in pairs if (number := _number(value)) is not None]
                if points:
                    series.setdefault(key, []).extend(points)
    except json.JSONDecodeError as error:
        raise ValueError(f"{name}:{error.lineno}: invalid JSON: {error.msg}") from None
    except LookupError, TypeError, AttributeError, RecursionError, OverflowError:
        raise ValueError(f"{name}: expected {_EXPECTED}") from None
    except ValueError as error:
        raise ValueError(f"{name}: {error}") from None
    return series


def _documents(text: str) -> Iterator[Any]:
    decoder, at = json.JSONDecoder(), 0
    while (space := _SPACE.match(text, at)) and space.end() < len(text):
        document, at = decoder.raw_decode(text, space.end())
        if isinstance(document, list) and not (document and "metric" in document[0]) and not _are_frames(document):
            yield from document
        else:
            yield document


def _are_frames(documents: list[Any]) -> bool:
    return bool(documents) and "schema" in documents[0]


def _series(document: Any) -> Iterator[Series]:
    if "Label" in document or "MetricDataResults" in document:
        return _cloudwatch(document)
    if isinstance(document, list) and _are_frames(document):
        return _prometheus(_grafana(document))
    if "schema" in document:
        return _prometheus(_grafana([document]))
    if "response" in document or "results" in document:
        results = document.get("response", document)["results"].values()
        if failed := next((one["error"] for one in results if one.get("error")), None):
            raise ValueError(f"the query failed: {str(failed)[:200]}")
        return _prometheus(_grafana([frame for one in results for frame in one.get("frames", ())]))
    return _prometheus(document)


def _grafana(frames: list[Any]) -> list[dict[str, Any]]:
    """Data frames, from `/api/ds/query` or the panel inspector, in the shape of a Prometheus result."""
    result = []
    for frame in frames:
        schema = frame["schema"]
        columns = list(zip(schema["fields"], frame["data"]["values"], strict=True))
        times = next((values for field, values in columns if field.get("type") == "time"), None)
        for field, values in columns:
            if times is not None and field.get("type") == "number":
                name = field["name"] if field["name"] != "Value" else schema.get("refId", "value")
                pairs = list(zip((at / 1000 for at in times), values, strict=True))
                result.append({"metric": {"__name__": name, **(field.get("labels") or {})}, "values": pairs})
    return result


def _prometheus(document: Any) -> Iterator[Series]:
    """Also accepts the response's `data` or `result` alone, as `jq` and `promtool` print them."""
    if isinstance(document, dict):
        if document.get("status") == "error":
            raise ValueError(f"the query failed: {str(document.get('error'))[:200]}")
        document = document.get("data", document)["result"]
    if any("values" not in one and "value" in one for one in document):
        raise ValueError("found an instant query, expected a range query (/api/v1/query_range)")
    labels = [one["metric"] for one in document]
    main = next((label for label in _SERVICE_LABELS if all(label in one for one in labels)), "")
    first: dict[tuple[object, object], Any] = {}
    differing = {main}
    for one in labels:
        other = first.setdefault((one.get("__name__"), one.get(main)), one)
        differing.update(label for label, _ in one.items() ^ other.items())
    for one, own in zip(document, labels, strict=True):
        if "values" not in one and "histograms" in one:
            raise ValueError("found a native histogram, expected numbers; wrap the query in histogram_quantile")
        names = [
            str(own[label]) if label == main else f"{label}={own[label]}"
            for label in sorted(differing & own.keys(), key=lambda label: (label != main, label))
        ]
        yield (" ".join(names), str(own.get("__name__") or "value")), [(at, value) for at, value in one["values"]]


def _cloudwatch(document: Any) -> Iterator[Series]:
    if "MetricDataResults" in document:
        results, owners = document["MetricDataResults"], dict[str, object]()
        for result in results:
            label = str(result.get("Label") or result["Id"])
            if owners.setdefault(label, result.get("Id")) != result.get("Id"):
                label = f"{label} {result['Id']}"
            if len(result["Timestamps"]) != len(result["Values"]):
                raise ValueError(f"{label[:60]}: found {len(result['Timestamps'])} times and {len(result['Values'])} values")
            service, _, metric = label.rpartition(" ")  # the default label is the dimensions' values, then the metric's name
            yield (service, metric), list(zip(result["Timestamps"], result["Values"], strict=True))
        return
    statistics: dict[str, list[tuple[object, object]]] = {}
    for point in document["Datapoints"]:
        values = {**{one: point[one] for one in _STATISTICS if one in point}, **point.get("ExtendedStatistics", {})}
        for statistic, value in values.items():
            statistics.setdefault(statistic, []).append((point["Timestamp"], value))
    for statistic, pairs in statistics.items():
        yield ("", f"{document['Label']} {statistic}" if len(statistics) > 1 else str(document["Label"])), pairs


def _time(value: object) -> float:
    at = parse_time(str(value))
    if at is None:
        raise ValueError(f"found {str(value)[:40]!r}, expected a time")
    return at


def _number(value: Any) -> float | None:
    """None for a gap, which Prometheus writes as NaN or an infinity."""
    try:
        number = float("nan" if value is None else value)
    except ValueError:
        raise ValueError(f"found {str(value)[:40]!r}, expected a number") from None
    return number if isfinite(number) and abs(number) < 1e100 else None
