"""Exceptions raised while loading BPF objects and accessing maps.

DatapathError
|- KernelError           a system call failed; has the errno
|  |- LoadFailed         has the end of the verifier's log
|  `- MapError           has the map, the operation and the key
|     `- MapFull         has the number of batch entries that were written
|- NotPinned             no object is pinned at a path
|- MapMismatch           a map has an unexpected layout
|- CannotMigrate         a map's entries cannot be converted to a new layout
|- UnsupportedType       a C type is not supported in maps
|- WrongArchitecture     an object was built for another processor
|- UnknownName           an object has no such variable, map or program
`- VariableMismatch      a value does not fit its variable
"""

import errno as errnos
import os
from collections.abc import Iterable, Mapping
from pathlib import Path

ENOTSUPP = 524
"""The kernel-internal errno for "operation not supported", which strerror() does not know."""


def describe_errno(errno: int) -> str:
    """Format an errno, for example 2 as ``ENOENT: No such file or directory``."""
    if errno == ENOTSUPP:
        return "ENOTSUPP: Not supported by the kernel"
    return f"{errnos.errorcode.get(errno, errno)}: {os.strerror(errno)}"


class DatapathError(Exception):
    """Base class of this package's exceptions."""


class KernelError(DatapathError):
    """A system call or a libbpf call failed.

    Attributes:
        operation: Description of the operation that failed.
        errno: Positive error number.
    """

    def __init__(self, operation: str, errno: int, detail: str = "") -> None:
        super().__init__(f"failed to {operation}: {describe_errno(errno)}{detail}")
        self.operation = operation
        self.errno = errno


class LoadFailed(KernelError):
    """The kernel or libbpf rejected an object file.

    Attributes:
        object: Path of the object file.
        program: Name of the rejected program; empty if the failure concerns no single program.
        log: End of the log of libbpf and the verifier.
    """

    def __init__(self, object_file: Path, program: str, errno: int, log: str) -> None:
        subject = f"load {object_file.name}" + (f", program {program}" if program else "")
        super().__init__(subject, errno, f"\n{log.rstrip()}" if log.strip() else "")
        self.object = object_file
        self.program = program
        self.log = log


class MapError(KernelError):
    """An operation on a map failed.

    Attributes:
        map: Name of the map.
        key: The packed key; empty if the operation has no key.
    """

    def __init__(self, map_name: str, operation: str, errno: int, key: bytes = b"", detail: str = "") -> None:
        at = f", key {key.hex()}" if key else ""
        super().__init__(f"{operation} map {map_name}{at}", errno, detail)
        self.map = map_name
        self.key = key


class MapFull(MapError):
    """An entry cannot be added because the map is full.

    Attributes:
        max_entries: Capacity of the map.
        done: Number of entries at the start of the batch that were written.
    """

    def __init__(self, map_name: str, max_entries: int, errno: int, *, key: bytes, done: int) -> None:
        super().__init__(
            map_name,
            "update",
            errno,
            key,
            f" (the map is full: {max_entries} entries; {done} entries of this batch were written)",
        )
        self.max_entries = max_entries
        self.done = done


class NotPinned(DatapathError):
    """Nothing is pinned at ``path``."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"no BPF object is pinned at {path}")
        self.path = path


class MapMismatch(DatapathError):
    """A map exists, but has an unexpected layout or size.

    Attributes:
        map: Name of the map.
        differences: The actual and the expected value of each property that differs.
    """

    def __init__(self, map_name: str, differences: Mapping[str, tuple[object, object]]) -> None:
        words = ", ".join(f"{what} is {present}, wanted {wanted}" for what, (present, wanted) in differences.items())
        super().__init__(f"incompatible map {map_name}: {words}")
        self.map = map_name
        self.differences = dict(differences)


class CannotMigrate(DatapathError):
    """The entries of a map cannot be converted to its new layout.

    Attributes:
        map: Name of the map.
    """

    def __init__(self, map_name: str, reason: str) -> None:
        super().__init__(f"cannot migrate map {map_name}: {reason}")
        self.map = map_name


class UnsupportedType(DatapathError):
    """A C type, such as a pointer or a union, is not supported in maps and events."""


class WrongArchitecture(DatapathError):
    """An object lacks the memory barriers that this processor needs (bpf/lib/base/barrier.h)."""

    def __init__(self, object_file: Path, machine: str) -> None:
        super().__init__(
            f"{object_file.name} was built for x86_64 and lacks the memory barriers that {machine} needs; "
            f"install a package for {machine}, or in a checkout run `python tools/build.py --force`"
        )
        self.object = object_file
        self.machine = machine


class UnknownName(DatapathError):
    """An object file has no variable, map or program with the requested name.

    Attributes:
        kind: "variable", "map" or "program".
        known: The names of that kind that the object has.
    """

    def __init__(self, object_file: Path, kind: str, name: str, known: Iterable[str]) -> None:
        self.known = tuple(sorted(known))
        super().__init__(f"{object_file.name}: no {kind} {name!r}; it has {', '.join(self.known) or 'none'}")
        self.kind = kind
        self.name = name


class VariableMismatch(DatapathError):
    """A value doesn't fit the ``const volatile`` variable it is meant for."""

    def __init__(self, object_file: Path, name: str, size: int, value: int | bytes) -> None:
        given = f"{len(value)} bytes" if isinstance(value, bytes) else str(value)
        super().__init__(f"{object_file.name}: variable {name!r} has {size} bytes, and {given} doesn't fit")
        self.name = name
        self.size = size
        self.value = value
