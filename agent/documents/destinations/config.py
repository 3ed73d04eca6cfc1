"""The settings of a destination, and their validation."""

import re
from collections.abc import Iterator
from importlib.util import find_spec
from typing import Final

from msgspec import Struct

from agent.core.webhook_signature import secret_of

WEBHOOK: Final = "webhook"
KAFKA: Final = "kafka"
RABBITMQ: Final = "rabbitmq"
ELASTICSEARCH: Final = "elasticsearch"
_SERVER: Final = r"(?:[^\s/?#@]*@)?(?:[\w.-]+|\[[0-9a-fA-F:.]+\])(?::\d{1,5})?"
_URLS: Final = {
    WEBHOOK: r"https?://[^\s/?#]+\S*",
    KAFKA: r"kafka://[^\s/?#@]+/[A-Za-z0-9._-]{1,249}",
    RABBITMQ: rf"amqps?://{_SERVER}(?:/[^\s/?#]*)?\?exchange=[\w.:-]{{1,255}}",
    ELASTICSEARCH: rf"elasticsearch\+https?://{_SERVER}(?:/[^\s/?#]+)*/[a-z0-9][a-z0-9._-]{{0,254}}",
}
_URL_FORMS: Final = "an http(s) URL, kafka://BROKERS/TOPIC, elasticsearch+http(s)://HOST/INDEX, or an amqp(s) URL with ?exchange=NAME"
_CLIENTS: Final = {KAFKA: "confluent_kafka", RABBITMQ: "pika"}
"""The modules that the extras of these names install."""
_UNSUPPORTED_HOSTS: Final = {
    KAFKA: (r"\.kafka-serverless\.[\w-]+\.amazonaws\.com", "MSK Serverless, which accepts only IAM: use a provisioned cluster with SCRAM"),
    ELASTICSEARCH: (r"\.aoss\.amazonaws\.com", "OpenSearch Serverless, which needs signed requests: use a domain with a password"),
}


class Destination(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A system that receives events."""

    url: str
    """A webhook's `http(s)://` URL, `kafka://BROKERS/TOPIC`, `amqp(s)://HOST/VHOST?exchange=NAME` or
    `elasticsearch+http(s)://HOST/INDEX`. A webhook gets each event as a POST, and any status but 2xx is retried.
    An empty URL turns the destination off."""
    secret: str = ""
    """Signs a webhook's requests: `whsec_` and base64, or text of at least 16 bytes. A webhook needs this or `secret_file`."""
    secret_file: str = ""
    """A file with one secret on each line, which is read again when it changes. Requests carry a signature for each."""
    ca_file: str = ""
    """The CAs that the server's certificate must chain to. Empty: the system's."""
    kafka_options: dict[str, str] = {}
    """librdkafka properties, such as `security.protocol` and `sasl.password`."""

    @property
    def kind(self) -> str:
        """Empty if the URL is invalid."""
        return next((kind for kind, pattern in _URLS.items() if re.fullmatch(pattern, self.url)), "")


def destination_problems(destination: Destination, path: str) -> Iterator[tuple[str, str]]:
    """The messages never quote the URL, which may hold a password."""
    kind = destination.kind
    if not kind:
        yield f"{path}.url", f"expected {_URL_FORMS}"
        return
    if kind in _CLIENTS and find_spec(_CLIENTS[kind]) is None:
        yield f"{path}.url", f"needs a client library: install Pilotfish with its `{kind}` extra"
    if kind in _UNSUPPORTED_HOSTS:
        pattern, advice = _UNSUPPORTED_HOSTS[kind]
        if re.search(pattern, destination.url):
            yield f"{path}.url", f"found {advice}"
    if destination.kafka_options and kind != KAFKA:
        yield f"{path}.kafka_options", "expected none without a kafka:// URL"
    if kind == WEBHOOK:
        yield from _secret_problems(destination, path)
    elif destination.secret or destination.secret_file:
        yield path, "found a secret, which signs only webhooks: put credentials in the URL, or in `kafka_options`"


def _secret_problems(destination: Destination, path: str) -> Iterator[tuple[str, str]]:
    if bool(destination.secret) == bool(destination.secret_file):
        yield path, f"found {'both' if destination.secret else 'neither'}, expected one of `secret` and `secret_file`"
    try:
        if destination.secret:
            secret_of(destination.secret)
    except ValueError as error:
        yield f"{path}.secret", str(error)
