"""Gives the last release's stand-in base the `os.memfd_create` that the official image has, and conda-forge's Python lacks.

Without it, that release's injector cannot start on a read-only file system.
"""

import os


def memfd_create(name):
    import ctypes

    close_on_exec = 1
    descriptor = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), close_on_exec)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "memfd_create failed")
    return descriptor


os.memfd_create = memfd_create
