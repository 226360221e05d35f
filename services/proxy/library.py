"""Locates the library that pairs Envoy's connections. Its source is in native/."""

import hashlib
import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Final

LIBRARY: Final = Path(__file__).with_name("native") / "libcilia-envoy.so"
TESTED_SERIES: Final = ((1, 37), (1, 38), (1, 39), (1, 40))
"""The versions of Envoy into which the library may be loaded, because it relies on the order of
their system calls. Its tests run with each of them.
"""


def check_series(series: tuple[int, int]) -> str:
    """Return why the library must not be loaded into a version of Envoy, or the empty string."""
    if series in TESTED_SERIES:
        return ""
    found, first, last = ("{}.{}".format(*each) for each in (series, TESTED_SERIES[0], TESTED_SERIES[-1]))
    return f"it is Envoy {found}, with which HTTP and TLS rules are not tested; install {first} to {last}"


@cache
def _contents() -> bytes:
    """Read the library once, so that it matches this code even while the package is replaced."""
    return LIBRARY.read_bytes()


@cache
def library_digest() -> str:
    """Identify the library's build. Raises OSError."""
    return hashlib.sha256(_contents()).hexdigest()


@contextmanager
def open_library() -> Iterator[int]:
    """Yield a copy in memory, because Envoy's user may be unable to read the package."""
    with open(os.memfd_create(LIBRARY.name), "wb") as copy:
        copy.write(_contents())
        copy.flush()
        yield copy.fileno()


def lacks_library(pid: int) -> bool:
    """Return True if a running Envoy has not loaded the library, as one linked statically."""
    try:
        mappings = Path(f"/proc/{pid}/maps").read_text(errors="replace")
    except OSError:
        return False
    return bool(mappings) and LIBRARY.name not in mappings
