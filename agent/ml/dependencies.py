"""Whether models can be trained here, found out before anything takes long."""


def missing() -> str:
    """Empty, or why lightgbm cannot be imported."""
    try:
        import lightgbm  # noqa: F401
        import numpy  # noqa: F401
    except (ImportError, OSError) as error:  # the latter: its library needs another, such as libgomp.so.1
        return f"{error}; run pip install '.[ml]' in the Pilotfish checkout, and install the OpenMP runtime (libgomp1 in Debian)"
    return ""
