"""MkDocs hooks: navigation by topic, and links to files outside docs/.

Run as a script, it updates the table of contents in docs/README.md.
"""

import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
# Each section has glob patterns below docs/, without ".md". A page belongs to the first pattern that matches it.
USER_SECTIONS = {
    "Getting started": (
        "getting-started/tutorial",
        "getting-started/installation",
        "getting-started/laptop",
        "getting-started/compose",
        "getting-started/kubernetes",
        "getting-started/deployment",
        "getting-started/strict-mtls",
        "getting-started/migrating",
        "getting-started/*",
    ),
    "Chat": (
        "guides/turns",
        "guides/completions",
        "guides/personas",
        "guides/chat",
        "guides/usage",
        "guides/search-by-meaning",
        "guides/frameworks",
        "guides/browser-access",
        "guides/cells",
    ),
    "State": (
        "concepts/choosing-state",
        "guides/sdk",
        "guides/typescript",
        "guides/documents",
        "guides/rooms",
        "guides/scenes",
        "guides/live-connection",
        "guides/webhooks",
        "guides/event-destinations",
        "guides/state",
        "guides/objects",
        "guides/tiers",
        "guides/sharding",
        "guides/postgresql",
    ),
    "Traffic": (
        "guides/model-traffic",
        "guides/routing",
        "guides/predictive-balancing",
        "guides/caching",
        "guides/prefetch",
        "guides/http2",
        "guides/tcp-and-tls",
        "guides/mtls",
        "guides/service-discovery",
        "guides/network",
        "guides/plugins",
        "guides/writing-plugins",
        "guides/plugin-recipes",
    ),
    "Operations": (
        "operations/agent",
        "operations/sizing",
        "operations/cells",
        "operations/backup",
        "operations/upgrading",
        "operations/monitoring",
        "operations/alerts",
        "operations/troubleshooting",
        "guides/access-control",
        "operations/privacy",
        "guides/pod-security",
        "operations/*",
        "guides/rollouts",
        "guides/scaling",
        "guides/failure-prediction",
        "guides/incidents",
        "guides/models",
        "guides/distributed-manager",
    ),
    "Other guides": ("guides/*",),
    "Concepts": ("concepts/comparison", "concepts/*"),
    "Reference": ("reference/*",),
    "Benchmarks": (
        "benchmarks/README",
        "benchmarks/turns",
        "benchmarks/documents",
        "benchmarks/performance",
        "benchmarks/*",
    ),
}
CONTRIBUTOR_SECTIONS = {
    "Internals": ("architecture", "internals/*"),
}
PARENT_LINK = re.compile(r"\]\((\.\./[^)#\s]+)(?:#[^)]*)?\)")


def title(page: Path) -> str:
    """The page's first heading."""
    heading = re.search(r"^# (.+)", page.read_text(encoding="utf-8"), re.MULTILINE)
    return heading[1] if heading else page.stem


def pages(sections: dict[str, tuple[str, ...]]) -> dict[str, list[str]]:
    """The pages of each section that has any, in pattern order and then by title."""
    listed: set[Path] = set()
    found: dict[str, list[str]] = {}
    for section, patterns in sections.items():
        for pattern in patterns:
            for page in sorted(set(DOCS.glob(f"{pattern}.md")) - listed, key=title):
                listed.add(page)
                found.setdefault(section, []).append(page.relative_to(DOCS).as_posix())
    return found


def navigation(sections: dict[str, tuple[str, ...]]) -> list[dict[str, list[str]]]:
    """The sections in the format of MkDocs' `nav`."""
    return [{section: listed} for section, listed in pages(sections).items()]


def on_config(config: MkDocsConfig) -> None:
    """Build the navigation, with the contributors' pages apart from the users'."""
    config.nav = ["README.md", *navigation(USER_SECTIONS), {"For contributors": navigation(CONTRIBUTOR_SECTIONS)}]


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Publish linked repository files as plain text. Links to missing files stay unchanged, so MkDocs reports them."""
    folder = (DOCS / page.file.src_uri).parent

    def publish(link: re.Match[str]) -> str:
        target = (folder / link[1]).resolve()
        if target.is_relative_to(DOCS) or not target.is_relative_to(ROOT) or not target.exists():
            return link[0]
        uri = f"source/{target.relative_to(ROOT).as_posix().lstrip('.')}.txt"
        if files.get_file_from_path(uri) is None:
            text = target.read_text(encoding="utf-8") if target.is_file() else "\n".join(sorted(path.name for path in target.iterdir()))
            files.append(File.generated(config, uri, content=text))
        return f"]({os.path.relpath(DOCS / uri, folder)})"

    return PARENT_LINK.sub(publish, markdown)


def write_contents() -> None:
    """List every page in docs/README.md, for readers of the repository."""
    lines = []
    for heading, sections in (("Using Pilotfish", USER_SECTIONS), ("For contributors", CONTRIBUTOR_SECTIONS)):
        lines += ["", f"## {heading}"]
        for section, listed in pages(sections).items():
            lines += ["", f"### {section}", "", *(f"- [{title(DOCS / page)}]({page})" for page in listed)]
    marker = "<!-- Generated by `make docs` from here on. -->"
    index = DOCS / "README.md"
    introduction = index.read_text(encoding="utf-8").partition(marker)[0]
    index.write_text(introduction + "\n".join([marker, *lines, ""]), encoding="utf-8")


if __name__ == "__main__":
    write_contents()
