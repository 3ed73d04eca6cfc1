"""The coordinator's route descriptions form a valid OpenAPI document."""

import json

from openapi_spec_validator import OpenAPIV31SpecValidator

from agent.app.registry import FEATURES
from agent.features.coordinator.feature import document


def test_every_operation_is_fully_described() -> None:
    """Includes path parameters, which `operation(…, path={...})` describes."""
    OpenAPIV31SpecValidator(document(FEATURES)).validate()


def test_tuples_do_not_use_a_boolean_item_schema() -> None:
    """openapi-python-client refuses a whole document that does."""
    text = json.dumps(document(FEATURES))
    assert '"prefixItems"' in text and '"items": false' not in text
