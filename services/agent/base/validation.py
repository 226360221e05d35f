"""Limits and checks that the settings of several features share."""

from collections.abc import Callable
from typing import NoReturn
from urllib.parse import urlsplit

from cilia.runtime.errors import BadConfig

MAX_MAP_ENTRIES = 1 << 26
"""Maximum number of entries in a BPF map, because the kernel stores a map's size in bytes in 32
bits.
"""
MAX_INTERVAL_SECONDS = 86_400
"""Maximum interval, because the data plane counts time in 32 bits, in ticks of at least 1 ms."""
_DEFAULT_PORTS = {"nats": 4222, "tls": 4222, "http": 80, "ws": 80, "https": 443, "wss": 443}


def refuse(field: str, value: object, reason: str) -> NoReturn:
    """Raise BadConfig for a setting."""
    raise BadConfig(field, str(value), reason=reason)


def check_range(field: str, value: float, low: float, high: float, unit: str = "", *, or_zero: bool = False) -> None:
    """Refuse a value that is not between ``low`` and ``high``, inclusive."""
    if not (low <= value <= high or (or_zero and value == 0)):
        refuse(field, value, f"must be {low} to {high} {unit}".rstrip() + (", or 0" if or_zero else ""))


def check_address(field: str, text: str, parse: Callable[[str], object]) -> None:
    """Refuse a text for which ``parse`` raises ValueError."""
    try:
        parse(text)
    except ValueError as error:
        refuse(field, text, str(error))


def split_server(server: str) -> tuple[str, int]:
    """Return the host and the port of a URL or of ``host:port``; raises ValueError."""
    url = urlsplit(server if "://" in server else f"//{server}")
    port = _DEFAULT_PORTS.get(url.scheme) if url.port is None else url.port
    if not (url.hostname and port):
        raise ValueError("must be a URL or host:port")
    return url.hostname, port
