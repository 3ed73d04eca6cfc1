"""Checks up front whether the training dependencies are available."""


def missing() -> str:
    """Return why LightGBM cannot be imported, or an empty string."""
    try:
        import lightgbm  # noqa: F401
        import numpy  # noqa: F401
    except (ImportError, OSError) as error:  # OSError: a shared library such as libgomp.so.1 is missing
        return f"{error}; run pip install '.[ml]' in the Pilotfish checkout, and install the OpenMP runtime (libgomp1 in Debian)"
    return ""
