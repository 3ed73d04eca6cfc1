"""mypyc annotations for compiled modules (`setup.py`), with a dependency-free fallback for interpreted builds."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from mypy_extensions import mypyc_attr
else:

    def mypyc_attr(**_: Any) -> Any:
        return lambda cls: cls


__all__ = ["mypyc_attr"]
