"""Container memory use, read from cgroup files."""

from agent.runtime.resource_usage import ResourceUsage


def test_inactive_page_cache_is_not_counted(tmp_path):
    (tmp_path / "memory.max").write_text("1000\n")
    (tmp_path / "memory.current").write_text("950\n")
    (tmp_path / "memory.stat").write_text("anon 150\nactive_file 50\ninactive_file 750\n")
    assert ResourceUsage(tmp_path, "").read()[1] == 0.2
