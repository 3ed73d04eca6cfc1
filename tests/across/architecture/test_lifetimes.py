"""Every setting with a default above ten minutes is on the operator's page, and expires in a test."""

import json

from tests.harness.agent import ROOT

LONG_S = 600
SCHEMA = json.loads((ROOT / "config/pilotfish.schema.json").read_text())
CERTIFICATES = "across/integration/lifetimes/test_credentials.py::test_the_ca_its_certificates_and_projected_tokens_expire"
REPLICAS = "across/integration/lifetimes/test_stores.py::test_links_history_and_departed_replicas_expire"
PROXY = "across/integration/lifetimes/test_proxy.py::test_idle_connections_and_the_sizing_window_expire"
EXPIRY_TESTS = {
    "chat.half_life": "across/integration/lifetimes/test_stores.py::test_indexes_context_limits_and_scene_pointers_expire",
    "database.rebalance.interval": "database/integration/test_database_operations.py::test_rebalancing_repeats_after_its_interval",
    "documents.history": REPLICAS,
    "documents.retire_after": REPLICAS,
    "injector.issuer.ca_lifetime": CERTIFICATES,
    "injector.issuer.certificate_lifetime": CERTIFICATES,
    "insights.sizing_window": PROXY,
    "timeouts.http2_idle": PROXY,
}


def is_duration(schema):
    return any("[mhd]" in option.get("pattern", "") or is_duration(option) for option in schema.get("anyOf", ()))


def long_settings(schema, path=()):
    """The dotted names of the long durations in a schema."""
    if is_duration(schema) and (schema.get("default") or 0) > LONG_S:
        yield ".".join(path)
    referenced = SCHEMA["$defs"].get(schema.get("$ref", "").rpartition("/")[2])
    for part in (referenced, schema.get("items"), schema.get("additionalProperties"), *schema.get("anyOf", ())):
        if isinstance(part, dict):
            yield from long_settings(part, path)
    for name, field in schema.get("properties", {}).items():
        yield from long_settings(field, (*path, name))


def test_long_settings_are_documented():
    page = (ROOT / "docs/operations/lifetimes.md").read_text()
    assert {setting for setting in long_settings(SCHEMA) if f"`{setting}`" not in page} == set()


def test_long_settings_have_an_expiry_test():
    assert set(long_settings(SCHEMA)) == EXPIRY_TESTS.keys()
    for setting, test in EXPIRY_TESTS.items():
        module, name = test.split("::")
        source = (ROOT / "tests" / module).read_text()
        body = source.partition(f"def {name}(")[2].partition("\n\n\n")[0]
        assert setting.rpartition(".")[2] in body, f"{test} does not shorten {setting}"
