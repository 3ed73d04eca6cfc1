"""Container memory use, read from cgroup files."""

from agent.runtime.cgroup import Cgroup
from agent.runtime.resource_usage import ResourceUsage


def test_inactive_page_cache_is_not_counted(tmp_path):
    (tmp_path / "memory.max").write_text("1000\n")
    (tmp_path / "memory.current").write_text("950\n")
    (tmp_path / "memory.stat").write_text("anon 150\nactive_file 50\ninactive_file 750\n")
    assert ResourceUsage(Cgroup(tmp_path)).read()[1] == 0.2


def test_another_containers_cgroup_is_read_through_its_root(tmp_path):
    (tmp_path / "cgroup").write_text("0::/../app\n")
    (tmp_path / "root/sys/fs/cgroup").mkdir(parents=True)
    (tmp_path / "root/sys/fs/cgroup/cpu.max").write_text("200000 100000\n")
    assert Cgroup.of(tmp_path / "cgroup", tmp_path / "own").cores() == 2


def test_containers_in_the_hosts_cgroup_namespace_are_told_apart(tmp_path):
    """Docker's default on cgroup v1: each container has its own cgroup mounted as the root, but /proc shows the host's paths."""
    for process, container, limit in (("self", "agent", 100), ("7", "app", 200), ("8", "agent", 0)):
        mount = tmp_path / process / "root/sys/fs/cgroup/memory"
        mount.mkdir(parents=True)
        (tmp_path / process / "cgroup").write_text(f"4:memory:/docker/{container}\n")
        if limit:  # the root of another user's process is unreadable
            (mount / "memory.limit_in_bytes").write_text(str(limit))
    own_root = tmp_path / "self" / "root/sys/fs/cgroup"
    found = [Cgroup.of(tmp_path / process / "cgroup", own_root, own=tmp_path / "self/cgroup") for process in ("self", "7", "8")]
    assert [cgroup.memory_limit() for cgroup in found] == [100, 200, 100]
