"""Compares every policy's hit ratio with Belady's on public and seeded synthetic traces, for docs/benchmarks/performance.md.

A full replay takes minutes with compiled policies and an hour without.

The page's held-out evaluation replays other cache sizes, in entries, and the rest of two traces:

- OLTP: 350, 700, 1500, 3000, 7000 and 12000.
- P3: 3000, 7000, 14000, 30000, 70000 and 140000 on the first 1.5 M requests; 10000, 35000, 70000 and 150000 on the remainder.
- scarab: 700, 3500, 15000 and 35000 on the first 1 M; 1000, 5000 and 20000 on the remainder.
- corda: 100, 2048 and 8192.
"""

import json
import os
import random
import subprocess
import sys
import time
import tracemalloc
from array import array
from collections.abc import Iterator
from itertools import accumulate, chain
from pathlib import Path
from statistics import fmean
from typing import Any

from agent.cache.eviction import Node
from agent.cache.eviction.miss_cost import weighted_cost
from agent.tools.commands.simulate.cache import belady, mixed, read_trace, replay
from agent.tools.commands.simulate.reference_policies import make
from loadtest.harness.builds import ROOT, build
from loadtest.harness.data_sets import instructions

POLICIES = ("adaptive", "s3fifo", "lru", "arc", "lirs")
BELADY = "Belady"
SIZED = ("adaptive", "s3fifo", "lru", "gdsf")
TIMED = ("adaptive", "s3fifo", "lru")
TRACES = {
    "OLTP": ("arc-oltp.gz", 0, (250, 500, 1_000, 2_000, 5_000, 10_000, 15_000)),
    "P3, first 1.5 M": ("arc-p3.gz", 1_500_000, (2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000)),
    "scarab, first 1 M": ("scarab-recs.trace.xz", 1_000_000, (500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 75_000)),
    "corda": ("corda-vaultservice.gz", 0, (64, 128, 256, 512, 1_024, 4_096, 16_384)),
}
REQUESTS = 200_000
BEGIN, END = "<!-- hitratio: begin -->", "<!-- hitratio: end -->"
PAGE = ROOT / "docs" / "benchmarks" / "performance.md"
ALL_RESULTS = Path(__file__).with_suffix(".md")
"""The results for each cache size. The page has only their means."""


def zipf(rng: random.Random, keys: int, exponent: float, count: int) -> list[int]:
    """Draw `count` keys from a Zipf distribution."""
    weights = list(accumulate((rank + 1) ** -exponent for rank in range(keys)))
    return rng.choices(range(keys), cum_weights=weights, k=count)


def synthetic() -> dict[str, tuple[array[int], tuple[int, ...]]]:
    """Return seeded traces that each isolate one access pattern, with the cache sizes to test."""
    found: dict[str, list[int]] = {}
    for exponent in (0.7, 0.9, 1.1):
        found[f"Zipf {exponent}"] = zipf(random.Random(int(exponent * 10)), 20_000, exponent, REQUESTS)
    base = zipf(random.Random(50), 20_000, 0.9, REQUESTS)
    found["shifting popularity"] = [(key + index // 20_000 * 3_000) % 50_000 for index, key in enumerate(base)]
    found["scans in Zipf 0.9"] = [20_000 + index if index % 6_000 >= 4_000 else key for index, key in enumerate(base)]
    found["one-hit wonders, half"] = [20_000 + index if index % 2 else key for index, key in enumerate(base)]
    found["day and night"] = [key + 20_000 * (index // 25_000 % 2) for index, key in enumerate(base)]
    traces = {name: (array("q", keys), (200, 1_000, 4_000)) for name, keys in found.items()}
    traces["loop over 5,000"] = (array("q", [index % 5_000 for index in range(REQUESTS)]), (1_000, 4_000, 4_800))
    return traces


def cells(folder: Path, policies: tuple[str, ...]) -> Iterator[dict[str, object]]:
    """Yield the policies' hit ratios for each trace and size."""
    public = {name: (folder / file, limit, sizes) for name, (file, limit, sizes) in TRACES.items()}
    for name, (path, limit, sizes) in public.items():
        if not path.exists():
            print(instructions(path), file=sys.stderr)
            continue
        yield from _of(name, read_trace(path, limit=limit), sizes, policies, "public")
    for name, (keys, some) in synthetic().items():
        yield from _of(name, keys, some, policies, "synthetic")


def _of(name: str, keys: array[int], sizes: tuple[int, ...], policies: tuple[str, ...], kind: str) -> Iterator[dict[str, object]]:
    for size in sizes:
        ratios = {policy: belady(keys, size) if policy == BELADY else replay(policy, keys, size) for policy in policies}
        yield {"kind": kind, "trace": name, "entries": size, "ratios": ratios}


def sized(policies: tuple[str, ...]) -> Iterator[dict[str, object]]:
    """Yield the fraction of requests, bytes and latency that each policy saves, with heavy-tailed sizes and two latency classes."""
    for exponent in (0.7, 0.9, 1.1):
        rng = random.Random(int(exponent * 100))
        count = 10_000
        sizes = [min(30_000_000, max(200, int(rng.lognormvariate(9, 2)))) for _ in range(count)]
        fetch = [rng.lognormvariate(-1.6 if rng.random() < 0.2 else -5.3, 0.3) for _ in range(count)]
        keys = zipf(rng, count, exponent, REQUESTS)
        idents = [rng.getrandbits(61) for _ in range(count)]
        for share in (0.01, 0.05, 0.2):
            saved: dict[str, tuple[float, float, float]] = {}
            for name in policies:
                policy, held = make(name, int(sum(sizes) * share)), dict[int, Node]()
                hits, data, waits = 0, 0, 0.0
                for key in keys:
                    ident = idents[key]
                    node = held.get(ident)
                    if node is not None:
                        policy.hit(node)
                        hits, data, waits = hits + 1, data + sizes[key], waits + fetch[key]
                        continue
                    node = held[ident] = Node(ident, sizes[key])
                    node.cost = weighted_cost(fetch[key])
                    for gone in policy.insert(node):
                        del held[gone.ident]
                saved[name] = (hits / REQUESTS, data / sum(sizes[key] for key in keys), waits / sum(fetch[key] for key in keys))
            yield {"kind": "sized", "trace": f"Zipf {exponent}", "share": share, "saved": saved}


def costs() -> Iterator[dict[str, object]]:
    """Yield CPU µs per request (best of three, including replay overhead) and bytes per entry (including its node and index slot)."""
    keys = mixed(array("q", zipf(random.Random(3), 400_000, 0.9, REQUESTS)))
    for size in (1_000, 10_000, 50_000):
        taken = {name: min(_seconds(name, keys, size) for _ in range(3)) / REQUESTS * 1e6 for name in TIMED}
        room = {}
        for name in TIMED:
            tracemalloc.start()
            kept = _replayed(name, keys, size)
            room[name] = tracemalloc.get_traced_memory()[0] / size
            tracemalloc.stop()
            del kept
        yield {"kind": "costs", "entries": size, "us": taken, "bytes": room}


def _seconds(name: str, keys: array[int], size: int) -> float:
    begun = time.process_time()
    _replayed(name, keys, size)
    return time.process_time() - begun


def _replayed(name: str, keys: array[int], size: int) -> object:
    policy, held = make(name, size), dict[int, Node]()
    for key in keys:
        node = held.get(key)
        if node is not None:
            policy.hit(node)
        else:
            node = held[key] = Node(key, 1)
            for gone in policy.insert(node):
                del held[gone.ident]
    return policy, held


def tables(found: list[dict[str, object]]) -> str:
    """Render the results as Markdown, with a row for each cache size."""
    lines: list[str] = []
    for kind, title in (("public", "Public traces"), ("synthetic", "Synthetic traffic")):
        rows = [row for row in found if row["kind"] == kind]
        if rows:
            lines += [f"## {title}", "", *_ratio_table(rows, each_size=True), ""]
    rows = [row for row in found if row["kind"] == "sized"]
    if rows:
        lines += ["## Varying sizes and fetch times", "", *_sized_table(rows), ""]
    rows = [row for row in found if row["kind"] == "costs"]
    if rows:
        lines += ["## CPU and memory", "", *_costs_table(rows), ""]
    return "\n".join(lines)


def _ratio_table(rows: list[dict[str, Any]], *, each_size: bool) -> list[str]:
    names = [name for name in POLICIES if name in rows[0]["ratios"]]
    heading = "trace, entries" if each_size else "trace"
    lines = [f"| {heading} | " + " | ".join(names) + " | Belady |", "|---" * (len(names) + 2) + "|"]
    groups: dict[str, list[dict[str, float]]] = {}
    for row in rows:
        label = f"{row['trace']}, {row['entries']:,}" if each_size else row["trace"]
        groups.setdefault(label, []).append(row["ratios"])
    every = groups["**mean**"] = [row["ratios"] for row in rows]
    for label, group in groups.items():
        means = {name: fmean(ratios[name] for ratios in group) for name in [*names, BELADY]}
        lines.append(f"| {label} | " + _format_ratios(means, names))
    gap = max(ratios[name] - ratios["adaptive"] for ratios in every for name in names)
    return [*lines, "", f"At no cache size is `adaptive` more than {gap * 100:.2f} points below the best other policy."]


def _format_ratios(ratios: dict[str, float], names: list[str]) -> str:
    return " | ".join(f"{ratios[name] * 100:.2f}" for name in [*names, BELADY]) + " |"


def _sized_table(rows: list[dict[str, object]]) -> list[str]:
    lines = ["| popularity, cache size as a share of all bytes | " + " | ".join(SIZED) + " |", "|---" * (len(SIZED) + 1) + "|"]
    for row in rows:
        saved: dict[str, tuple[float, float, float]] = row["saved"]  # type: ignore[assignment]
        shown = " | ".join(" / ".join(f"{part * 100:.1f}" for part in saved[name]) for name in SIZED)
        lines.append(f"| {row['trace']}, {row['share']:.0%} | {shown} |")
    return [*lines, "", "Each cell is the percentage of requests / bytes / waiting time saved."]


def _costs_table(rows: list[dict[str, object]]) -> list[str]:
    lines = ["| entries | " + " | ".join(TIMED) + " |", "|---" * (len(TIMED) + 1) + "|"]
    for row in rows:
        taken: dict[str, float] = row["us"]  # type: ignore[assignment]
        room: dict[str, float] = row["bytes"]  # type: ignore[assignment]
        lines.append(f"| {row['entries']:,} | " + " | ".join(f"{taken[name]:.2f} µs, {room[name]:.0f} bytes" for name in TIMED) + " |")
    return [
        *lines,
        "",
        "CPU time per replayed request, and memory per entry including the policy's history (Zipf 0.9 over 400,000 keys).",
    ]


def add(commands: Any) -> None:
    """Register the command."""
    ratio = commands.add_parser("hitratio", help="hit ratios of the eviction policies on public and synthetic traces, beside Belady")
    ratio.add_argument("--docs", action="store_true", help="also write the tables into docs/benchmarks/performance.md")
    ratio.add_argument("--only", default="", help="replay these policies, and copy the others' results from loadtest/cache/hitratio.md")
    ratio.set_defaults(run=lambda given: main(given.docs, tuple(given.only.split(",")) if given.only else ()))


def main(docs: bool, only: tuple[str, ...] = ()) -> int:
    """Run ``python -m loadtest hitratio``. With `only`, other policies' results are copied from `ALL_RESULTS`."""
    folder = Path(os.environ.get("CACHE_TRACES") or ROOT.parent / "shared" / "data")
    try:
        where = build(compiled=True)
    except RuntimeError as error:
        print(f"no compiled build, this will take long: {error}", file=sys.stderr)
        where = build(compiled=False)
    script = f"import sys; sys.path.append({str(ROOT)!r}); from loadtest.cache import hitratio; hitratio.inside({str(folder)!r}, {only!r})"
    found = []
    with subprocess.Popen([sys.executable, "-c", script], cwd=where, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        for line in process.stdout:
            found.append(json.loads(line))
            print(line, end="", file=sys.stderr)
    if only:
        complete(found, ALL_RESULTS)
    text = tables(found)
    print(text)
    if docs and process.returncode == 0:
        write(text, ALL_RESULTS)
        if public := [row for row in found if row["kind"] == "public"]:
            write("\n".join(["", *_ratio_table(public, each_size=False), "", ""]), PAGE)
    return process.returncode


def complete(found: list[dict[str, object]], page: Path) -> None:
    """Fill in the policies that were not replayed from the page's existing tables."""
    names: list[str] = []
    published: dict[str, dict[str, str]] = {}
    for line in page.read_text(encoding="utf-8").partition(BEGIN)[2].partition(END)[0].splitlines():
        words = [word.strip() for word in line.strip("|").split("|")]
        if BELADY in words or "gdsf" in words:
            names = words
        published.setdefault(words[0], dict(zip(names, words, strict=False)))
    for row in found:
        if row["kind"] == "sized":
            known, saved = published[f"{row['trace']}, {row['share']:.0%}"], row["saved"]
            saved.update({name: [float(part) / 100 for part in known[name].split("/")] for name in SIZED if name not in saved})  # type: ignore
        elif row["kind"] != "costs":
            known, ratios = published[f"{row['trace']}, {row['entries']:,}"], row["ratios"]
            ratios.update({name: float(known[name]) / 100 for name in (*POLICIES, BELADY) if name not in ratios})  # type: ignore


def write(text: str, page: Path) -> None:
    """Replace the text between the page's markers."""
    before, _, rest = page.read_text(encoding="utf-8").partition(BEGIN)
    page.write_text(f"{before}{BEGIN}\n{text}{END}{rest.partition(END)[2]}", encoding="utf-8")


def inside(folder: str, only: tuple[str, ...]) -> None:
    """Measure the build in the current directory, printing a JSON line per row."""
    some = tuple(name for name in SIZED if not only or name in only)
    for row in chain(costs(), sized(some), cells(Path(folder), only or (*POLICIES, BELADY))):
        print(json.dumps(row), flush=True)
