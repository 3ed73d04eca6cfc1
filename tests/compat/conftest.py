"""The upgrade tests need the release installed, so only `make compat` collects them."""

import os

collect_ignore = [] if "COMPAT_RELEASE" in os.environ else ["test_upgrade.py", "test_global_log.py"]
