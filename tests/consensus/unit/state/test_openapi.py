from openapi_spec_validator import validate

from tests.harness.state.threaded_api import DOCUMENT, StateRig


def test_the_document_is_openapi_and_has_every_operation(rig: StateRig) -> None:
    validate(DOCUMENT)
    described = {(method.upper(), path) for path, methods in DOCUMENT["paths"].items() for method in methods}
    routed = {tuple(route.label.split(" ")) for methods in rig.server.router.routes.values() for route in methods.values()}
    assert described == routed


def test_agent_serves_the_document(rig: StateRig) -> None:
    assert rig.json("GET", "/v1/openapi.json") == DOCUMENT
