"""The coordinator's route descriptions form a valid OpenAPI document."""

from openapi_spec_validator import OpenAPIV31SpecValidator

from agent.app.registry import FEATURES
from agent.features.coordinator.feature import document


def test_every_operation_is_fully_described() -> None:
    """Includes path parameters, which `operation(…, path={...})` describes."""
    OpenAPIV31SpecValidator(document(FEATURES)).validate()
