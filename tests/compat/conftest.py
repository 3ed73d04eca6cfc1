"""The upgrade tests need the releases installed, so only `make compat` collects them."""

import os

collect_ignore_glob = (
    [] if "COMPAT_RELEASES" in os.environ else ["test_upgrade.py", "test_global_log.py", "test_mixed_fleet.py", "test_stored_*.py"]
)
