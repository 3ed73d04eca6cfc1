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
