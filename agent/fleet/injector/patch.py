"""The difference of two documents as a JSON Patch (RFC 6902)."""

from typing import Any


def patch(before: Any, after: Any, path: str = "") -> list[dict[str, Any]]:
    """Return the operations that turn `before` into `after`. Lists are replaced whole, since their items have no identity."""
    if before == after and type(before) is type(after):
        return []
    if not (isinstance(before, dict) and isinstance(after, dict)):
        return [{"op": "replace", "path": path, "value": after}]
    operations: list[dict[str, Any]] = []
    for key in before.keys() | after.keys():
        pointer = f"{path}/{key.replace('~', '~0').replace('/', '~1')}"
        if key not in after:
            operations.append({"op": "remove", "path": pointer})
        elif key not in before:
            operations.append({"op": "add", "path": pointer, "value": after[key]})
        else:
            operations.extend(patch(before[key], after[key], pointer))
    return sorted(operations, key=lambda step: str(step["path"]))
