"""The upgrade tests need the releases installed, so only `make compat` collects them."""

import os

NEED_RELEASES = ["test_upgrade.py", "test_global_log.py", "test_linking.py", "test_mixed_*.py", "test_stored_*.py"]
collect_ignore_glob = [] if "COMPAT_RELEASES" in os.environ else NEED_RELEASES
