"""External scaling formats, and the documentation's examples."""

import re
from pathlib import Path

import msgspec
import pytest
import yaml

from agent.core.units import with_numbers
from agent.core.webhook_signature import secret_of, signature
from agent.fleet.coordinator.scaling.external import quantity, selector
from agent.fleet.coordinator.scaling.policy import ScalingPolicy, contradictions

PAGE = Path(__file__).resolve().parents[4] / "docs" / "guides" / "scaling.md"


def test_documented_policies_are_valid() -> None:
    blocks = [
        yaml.safe_load(text) for text in re.findall(r"```yaml\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL) if "---" not in text
    ]
    policies = [block for block in blocks if "min_replicas" in block or "pools" in block]
    assert len(policies) == 2
    for policy in policies:
        read = msgspec.convert(with_numbers({"max_replicas": 9, **policy}, ScalingPolicy), ScalingPolicy)
        assert contradictions(read) == []


def test_label_selectors() -> None:
    assert selector("") == {} and selector("service=web") == selector(" service == web ") == {"service": "web"}
    with pytest.raises(ValueError, match="labelSelector: found 'service in"):
        selector("service in (web)")


def test_quantities() -> None:
    assert [quantity(value) for value in (0, 12.0, 0.5, 1234.5678)] == ["0", "12", "500m", "1234568m"]


def test_the_signature_is_that_of_standard_webhooks() -> None:
    """The example of the specification's libraries."""
    secret = secret_of("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
    made = signature(secret, "msg_p5jXN8AQM9LWM0D4loKWxJek", 1614265330, b'{"test": 2432232314}')
    assert made == "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE="


@pytest.mark.parametrize(
    ("change", "path"),
    [
        ({"webhook": "ftp://x"}, "webhook"),
        ({"kubernetes": {"namespace": "shop", "name": "../pods"}}, "kubernetes.name"),
        ({"pools": [{"name": "a", "price_hour": 1, "spot": True}]}, "spot_share"),
        ({"metrics": [{"metric": "cpu", "value": 0}]}, "metrics[0].value"),
        ({"metrics": [{"metric": "cpu", "value": 70}]}, "metrics.cpu"),
        ({"metrics": [{"metric": "cpu", "value": 1.5}, {"metric": "memory", "value": 512}]}, "metrics.memory"),
    ],
)
def test_contradictions_name_their_path(change: dict[str, object], path: str) -> None:
    assert [where for where, _ in contradictions(msgspec.convert({"max_replicas": 9, **change}, ScalingPolicy))] == [path]
