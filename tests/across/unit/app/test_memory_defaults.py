"""Default sizes follow the container's memory limit."""

import pytest

from agent.app.memory_defaults import MIB, container_limit, process_limit
from agent.app.settings import ConfigError, compare, load, parse


@pytest.fixture
def limited(tmp_path):
    def settings(text, limit, **environ):
        path = tmp_path / "pilotfish.yaml"
        path.write_text(text)
        return load(path, {"PILOTFISH_MEMORY_LIMIT": limit, **environ})

    return settings


@pytest.mark.parametrize(("limit", "cache_mib"), [("0", 64), ("8GiB", 64), ("256MiB", 64), ("176MiB", 32), (str(64 * MIB), 8)])
def test_defaults_shrink_but_never_grow(limited, limit, cache_mib):
    assert limited("{}", limit).cache.size == cache_mib * MIB


def test_explicit_sizes_stay(limited):
    assert limited("cache: {size: 64MiB}", "128MiB").cache.size == 64 * MIB
    settings = limited("{}", "224MiB", PILOTFISH_CACHE_SIZE="64MiB")
    assert (settings.cache.size, settings.http.responses_bytes_max) == (64 * MIB, 16 * MIB)


def test_qdrant_client_is_reserved_for(limited):
    with_qdrant = limited("documents: {data: d}\nchat: {qdrant: 'http://qdrant'}", "288MiB")
    assert with_qdrant.cache.size == limited("documents: {data: d}", "232MiB").cache.size == 32 * MIB


@pytest.mark.parametrize(("limit", "size_mib"), [("0", 128), ("2GiB", 128), ("432MiB", 64), ("256MiB", 4)])
def test_search_cache_gets_what_the_others_leave(limited, limit, size_mib):
    assert limited("documents: {data: d}", limit).chat.search_cache == size_mib * MIB


@pytest.mark.parametrize(("text", "expected"), [("0", 0), ("1048576", MIB), ("256MiB", 256 * MIB)])
def test_variable_overrides_the_cgroup(text, expected):
    assert process_limit({"PILOTFISH_MEMORY_LIMIT": text}) == expected


def test_insights_are_reserved_for(limited):
    assert limited("insights: {}", "188MiB").cache.size == 32 * MIB


def test_tables_are_reserved_for_beyond_a_plain_proxy(limited):
    assert limited("plugins: [{name: header_rules}]", "256MiB").cache.size == limited("{}", "224MiB").cache.size < 64 * MIB


def test_quotas_still_fit(limited):
    assert limited("objects: {namespaces: {a: {quota: 40MiB}}}", "128MiB").objects.size == 48 * MIB


def test_changing_one_size_changes_no_other(limited):
    before, after = limited("objects: {}", "256MiB"), limited("objects: {}\ncache: {size: 9MiB}", "256MiB")
    assert compare(before, after) == (["cache.size"], [])


def test_bad_limit_names_the_variable():
    with pytest.raises(ConfigError, match="PILOTFISH_MEMORY_LIMIT"):
        parse("{}", {"PILOTFISH_MEMORY_LIMIT": "lots"})


@pytest.mark.parametrize(
    ("membership", "files", "expected"),
    [
        ("0::/", {"memory.max": "500\n"}, 500),
        ("0::/", {"memory.max": "max\n"}, 0),
        ("0::/pod/agent", {"pod/memory.max": "300\n", "pod/agent/memory.max": "max\n"}, 300),
        ("5:cpu:/a\n4:memory:/docker/a", {"memory/memory.limit_in_bytes": "700\n"}, 700),
        ("", {}, 0),
    ],
)
def test_cgroup_limit(tmp_path, membership, files, expected):
    for name, text in {"cgroup": membership, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert container_limit(tmp_path, tmp_path / "cgroup") == expected
