"""Imports the libbpf binding, and wraps the file descriptors of BPF maps, programs and links."""

import errno
import os
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from cilia.kernel.datapath.errors import KernelError, NotPinned

try:
    from cilia.kernel.datapath._libbpf import ffi as _ffi
    from cilia.kernel.datapath._libbpf import lib as _lib
except ModuleNotFoundError:
    raise
except ImportError as error:  # from the dynamic linker, before a program's own error handling starts
    raise SystemExit(
        f"cilia: failed to load libbpf: {error}; on Debian or Ubuntu, run 'sudo apt-get install libbpf1'"
    ) from error

ffi: Any = _ffi
lib: Any = _lib


def check_errno(result: int, operation: str) -> int:
    """Return ``result``, or raise KernelError for a negative errno."""
    if result < 0:
        raise KernelError(operation, -result)
    return result


def get_pinned(path: Path) -> int:
    """Open the object that is pinned at ``path``. The caller must close the descriptor.

    Raises:
        NotPinned: The path does not exist.
        KernelError: The object cannot be opened.
    """
    fd: int = lib.bpf_obj_get(bytes(path))
    if fd == -errno.ENOENT:
        raise NotPinned(path)
    return check_errno(fd, f"open {path}")


class Descriptor:
    """The file descriptor of a BPF object.

    The kernel keeps the object while any descriptor, pin or other object refers to it.
    """

    def __init__(self, fd: int) -> None:
        """Take ownership of ``fd``."""
        self._fd = fd

    def fileno(self) -> int:
        return self._fd

    def close(self) -> None:
        """Close the descriptor. Further calls do nothing."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def pin(self, path: Path) -> None:
        """Pin the object at ``path`` on a BPF file system, so that it outlives this process.

        Raises:
            KernelError: EEXIST if the path already exists.
        """
        check_errno(lib.bpf_obj_pin(self._fd, bytes(path)), f"pin {path}")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
