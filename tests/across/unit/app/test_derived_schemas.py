from typing import Annotated, Literal, NotRequired, TypedDict

import msgspec
import pytest

from agent.core.schema import (
    COUNT,
    TEXT,
    array,
    at_least,
    choice,
    fields,
    mapping,
    request_schema,
    response_schema,
    with_portable_arrays,
)
from agent.core.units import Count


def or_null(schema):
    return {"anyOf": [schema, {"type": "null"}]}


def one_of(*values: str) -> dict[str, object]:
    return {"type": "string", "enum": list(values)}


class Row(TypedDict):
    title: str
    default: NotRequired[Count]


class Table(msgspec.Struct):
    state: Literal["open"]
    rows: dict[str, list[Row]] = {}
    last: Row | None = None


class Query(msgspec.Struct, rename={"order": "by"}):
    order: Annotated[str, choice(["age"])] = ""
    limit: Annotated[int, at_least(0)] = 10
    after: str = ""


def test_response_schema_is_inline_and_closed():
    row = fields(title=TEXT, default_=COUNT)
    schema = response_schema(Table)
    schema["properties"]["last"]["anyOf"].sort(key=lambda option: option["type"] == "null")
    assert schema == fields(state=one_of("open"), rows=mapping(array(row)), last=or_null(row))


def test_request_schema_fits_a_shared_body_to_a_route():
    assert request_schema(Query) == fields(by_=one_of("age"), limit_=COUNT, after_=TEXT)
    assert request_schema(Query, require=["by"], omit=["after"]) == fields(by=one_of("age"), limit_=COUNT)
    with pytest.raises(ValueError, match="Query has no field"):
        request_schema(Query, omit=["order"])


def test_annotations_leave_validation_to_the_handler():
    assert msgspec.json.decode('{"by": "size", "limit": -1}', type=Query) == Query("size", -1)


def test_portable_arrays_have_an_item_schema_and_the_same_length():
    given = fields(anything=response_schema(list), pair=or_null(response_schema(tuple[str, str])), names=array(TEXT))
    pair = {"type": "array", "minItems": 2, "maxItems": 2, "prefixItems": [TEXT, TEXT]}
    assert with_portable_arrays(given) == fields(anything=array({}), pair=or_null(pair), names=array(TEXT))
