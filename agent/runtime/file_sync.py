"""Makes written data survive a power cut."""

import errno
import fcntl
import os
from typing import Final

_UNSUPPORTED: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY})


def sync_file(descriptor: int) -> None:
    """Flush a file or directory to stable storage. Raises OSError.

    On macOS, `fsync` leaves the data in the drive's cache, and only `F_FULLFSYNC` flushes that.
    Network file systems may lack it.
    """
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            if error.errno not in _UNSUPPORTED:
                raise
    os.fsync(descriptor)
