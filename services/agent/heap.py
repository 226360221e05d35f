"""Returns free heap memory to the system after a burst of work."""

import ctypes


def trim_heap() -> None:
    """Release the free pages that glibc keeps between live allocations; other libcs keep few."""
    if trim := getattr(ctypes.pythonapi, "malloc_trim", None):
        trim(ctypes.c_size_t(0))
