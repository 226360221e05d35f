"""Formats names, counts, times and sizes for display. No I/O."""

from datetime import datetime


def join_addresses(*addresses: str) -> str:
    """Join the non-empty addresses with commas."""
    return ",".join(filter(None, addresses))


def count(number: int, thing: str) -> str:
    """Return a number of things, such as ``1 node`` or ``2 policies``."""
    plural = f"{thing[:-1]}ies" if thing.endswith("y") else f"{thing}s"
    return f"{number:,} {thing if number == 1 else plural}"


def format_time(unix_ns: int) -> str:
    """Format a time as local date and time, or as ``-`` if it is 0."""
    return datetime.fromtimestamp(unix_ns / 1e9).strftime("%Y-%m-%d %H:%M:%S") if unix_ns else "-"


def format_age(seconds: float) -> str:
    """Format a duration as kubectl does: ``90s``, ``23m``, ``2h5m``, ``3d``."""
    minutes = int(max(seconds, 0)) // 60
    hours = minutes // 60
    if minutes < 2:
        return f"{int(max(seconds, 0))}s"
    if hours < 2:
        return f"{minutes}m"
    if hours < 8 and minutes % 60:
        return f"{hours}h{minutes % 60}m"
    return f"{hours}h" if hours < 48 else f"{hours // 24}d"


def format_bytes(size: int) -> str:
    """Return a size in MB or GB."""
    return f"{size / 1e9:.1f} GB" if size >= 1e9 else f"{size / 1e6:.1f} MB"


def format_volume(size: float) -> str:
    """Format a byte count with three significant digits: ``74 B``, ``1.25 MB``."""
    units = ["B", "kB", "MB", "GB", "TB"]
    while size >= 999.5 and units[1:]:
        size, units = size / 1000, units[1:]
    return f"{size:.3g} {units[0]}"
