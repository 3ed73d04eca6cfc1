"""Human-readable sizes and durations."""


def size(octets: int) -> str:
    """In its largest unit."""
    found = float(octets)
    for unit in ("B", "KiB", "MiB"):
        if abs(found) < 1024:
            return f"{found:.0f} {unit}" if unit == "B" else f"{found:.1f} {unit}"
        found /= 1024
    return f"{found:.1f} GiB"


def clock(seconds: float) -> str:
    """In its largest unit."""
    for unit, length in (("d", 86_400), ("h", 3_600), ("min", 60)):
        if seconds >= length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"
