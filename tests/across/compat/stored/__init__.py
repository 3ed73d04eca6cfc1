"""The data that each release has stored opens whole in the working tree.

Each release's data is an archive in `tests/vectors/stored`. A test module's `record` function lets a release write it, and its tests
open it. The data grows older, so a test may not depend on its age. After a release, add its archive:

    python -m tests.across.compat.stored .cache/release-COMMIT
"""
