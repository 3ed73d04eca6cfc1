"""A server's children can end at any moment while a benchmark measures them."""

import os
import subprocess

from loadtest.harness import processes


def test_a_process_that_ends_just_before_its_threads_are_listed_has_no_children(monkeypatch):
    def ending_first(list_folder):
        def end_and_list(path):
            child.kill()
            child.wait()
            return list_folder(path)

        return end_and_list

    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        assert child.pid in processes.tree(os.getpid())
        monkeypatch.setattr(os, "listdir", ending_first(os.listdir))
        monkeypatch.setattr(os, "scandir", ending_first(os.scandir))
        assert processes.tree(child.pid) == [child.pid]
        assert processes.waited_s(child.pid) == 0
