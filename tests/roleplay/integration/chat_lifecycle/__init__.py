import pytest

pytest.register_assert_rewrite(f"{__name__}.deployment", f"{__name__}.scenario")
