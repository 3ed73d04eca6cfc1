"""Port ranges, as annotations and interception rules write them."""

from collections.abc import Iterable


def port_range(text: str) -> tuple[int, int]:
    """Parse ``80`` or ``8000-8099`` into its first and last port."""
    first, _, last = text.partition("-")
    return int(first), int(last or first)


def in_ranges(port: int, ranges: Iterable[str]) -> bool:
    return any(first <= port <= last for first, last in map(port_range, ranges))


def as_ranges(ports: Iterable[int]) -> list[str]:
    """Join consecutive ports into ranges."""
    runs: list[list[int]] = []
    for port in sorted(set(ports)):
        if runs and runs[-1][1] == port - 1:
            runs[-1][1] = port
        else:
            runs.append([port, port])
    return [str(first) if first == last else f"{first}-{last}" for first, last in runs]
