"""Credentials stay out of log lines and configuration errors."""

import json

import pytest

from agent.app.settings import ConfigError, load
from agent.runtime.log import Logger
from agent.runtime.redaction import redact, redact_query


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("cannot reach https://ann:hunter2@db:443/x: refused", "cannot reach https://***@db:443/x: refused"),
        ("url='https://hunter2@hooks/x?key=hunter2&v=1'", "url='https://***@hooks/x?key=***&v=***'"),
        ("redis://:hun/t@er2@cache", "redis://***@cache"),
        ("host=db password='hunter 2' user=ann", "host=db password=*** user=ann"),
        ("http://[::1]:80/users/@me and spiffe://mesh/ns/a", "http://[::1]:80/users/@me and spiffe://mesh/ns/a"),
    ],
)
def test_masks_only_credentials(text, shown):
    assert redact(text) == shown


def test_masks_query_values_and_bare_tokens():
    assert redact_query("/a?key=x=y&hunter2&aHVudGVyMg==") == "/a?key=***&***&***"
    assert redact_query("/a") == "/a"


@pytest.mark.parametrize("form", ["json", "text"])
def test_log_masks_nested_fields_and_exceptions(form, capfd):
    url = "https://ann:hunter2@db/"
    Logger(form=form).error("failed", url=url, nested={"urls": [url]}, error=ValueError(url))
    assert capfd.readouterr().err.count("https://***@db/") == 3


@pytest.mark.parametrize(
    "url",
    [
        "ftp://ann:hunter2@db/x",
        "ftp://ann:1/hunter2 'hunter2@db",
        f"ftp://ann:{'hunter2' * 20}@db",
        f"ftp://{'hunter2' * 20}@db",
        "ftp://db/x?password=hunter2",
        "ann:hunter2@db:x",
    ],
)
@pytest.mark.parametrize(
    "template",
    [
        "tracing: {endpoint: URL}",
        "tiers: {l2: {nodes: URL}}",
        "documents: URL",
        "database: {shards: {a: URL}}",
        "services: {web: {hosts: [web], endpoints: [URL]}}",
        "coordinator: {store: {kind: etcd, endpoints: [URL]}}",
        "control: {coordinators: [URL]}",
        "insights: {metrics_url: URL}",
    ],
)
def test_config_errors_mask_credentials(template, url, tmp_path):
    path = tmp_path / "agent.yaml"
    path.write_text(template.replace("URL", json.dumps(url)))
    with pytest.raises(ConfigError) as raised:
        load(path, {})
    assert "hunter2" not in str(raised.value).replace(str(path), "")
