"""Validation of the `objects:` section."""

import pytest

from agent.app.settings import ConfigError, compare, parse


def test_full_section_is_accepted() -> None:
    text = """
objects:
  size: 128MiB
  namespaces:
    profiles: {data_type: user_profile, ttl: 5m, stale: 1m, write: behind, coherence: invalidate, quota: 16MiB, compress_above: 4KiB}
    pages: {data_type: static, affinity: eu}
  default: {ttl: 1m}
  strict: false
"""
    settings = parse(text, {})
    assert settings.objects is not None
    assert settings.objects.namespaces["profiles"].quota == 16 * 1024 * 1024 and settings.objects.namespaces["pages"].affinity == "eu"
    assert compare(settings, parse(text.replace("128MiB", "64MiB"), {})) == (["objects.size"], ["objects.size"])
    assert parse("objects: {}", {}).objects is not None and parse("", {}).objects is None


@pytest.mark.parametrize(
    ("text", "path"),
    [
        ("{size: 1MiB, value_bytes_max: 2MiB}", "objects.value_bytes_max"),
        ("{value_bytes_max: 4MiB}", "objects.value_bytes_max"),  # above the request size limit
        ("{size: 8MiB, value_bytes_max: 1MiB, namespaces: {a: {quota: 6MiB}, b: {quota: 6MiB}}}", "objects.namespaces"),
        ("{default: {quota: 1MiB}}", "objects.default.quota"),
        ("{namespaces: {'a b': {}}}", "objects.namespaces.a b"),
        ("{namespaces: {http.web: {}}}", "objects.namespaces.http.web"),
        ("{namespaces: {a: {ttl: 500d}}}", "objects.namespaces.a.ttl"),
        ("{namespaces: {a: {affinity: " + "x" * 65 + "}}}", "objects.namespaces.a.affinity"),
        ("{namespaces: {a: {coherence: linearizable, write: behind}}}", "objects.namespaces.a.write"),
    ],
)
def test_conflicts_name_their_path(text: str, path: str) -> None:
    with pytest.raises(ConfigError) as error:
        parse(f"objects: {text}", {})
    assert path in [problem.path for problem in error.value.problems], error.value
