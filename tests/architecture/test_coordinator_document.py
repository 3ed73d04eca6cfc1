"""What the coordinator's parts say of their routes is an OpenAPI document."""

from openapi_spec_validator import OpenAPIV31SpecValidator

from agent.app.registry import FEATURES
from agent.features.coordinator.feature import document


def test_every_operation_is_fully_described() -> None:
    """Parameters of paths too: `operation(…, path={"id": "whose"})`."""
    OpenAPIV31SpecValidator(document(FEATURES)).validate()
