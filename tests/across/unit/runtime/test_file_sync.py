"""Durable writes on macOS, whose system call is imitated here."""

import errno
import fcntl
import os
from unittest.mock import Mock

import pytest

from agent.runtime import atomic_file

F_FULLFSYNC = 51


@pytest.fixture
def macos(monkeypatch):
    system = Mock()
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", F_FULLFSYNC, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", system.fcntl)
    monkeypatch.setattr(os, "fsync", system.fsync)
    return system


def test_file_and_folder_are_flushed_from_the_drive_cache(macos, tmp_path):
    atomic_file.write(tmp_path / "state", b"new")
    assert [call.args[1] for call in macos.fcntl.call_args_list] == [F_FULLFSYNC] * 2
    assert not macos.fsync.called


def test_network_file_system_gets_fsync(macos, tmp_path):
    macos.fcntl.side_effect = OSError(errno.ENOTSUP, "not supported")
    atomic_file.write(tmp_path / "state", b"new")
    assert macos.fsync.call_count == 2


def test_failed_flush_fails_the_write(macos, tmp_path):
    macos.fcntl.side_effect = OSError(errno.EIO, "drive failed")
    with pytest.raises(OSError, match="drive failed"):
        atomic_file.write(tmp_path / "state", b"new")
    assert not (tmp_path / "state").exists()
