"""The agent's in-memory form of a cilia_ipcache entry."""

from collections.abc import Iterator
from typing import Self

from msgspec import Struct
from msgspec.structs import astuple, replace

from cilia.abi.enums import IdentityScope, IpcacheFlag


class Location(Struct, frozen=True, gc=False):
    """An entry of cilia_ipcache: the identity of a prefix, and the tunnel that leads to it."""

    identity: int
    tunnel: int = 0
    """IPv4 address of the tunnel's other end, in host order; 0: no tunnel."""
    flags: int = 0
    """:class:`~cilia.abi.enums.IpcacheFlag`."""
    owner: int = 0
    """Endpoint generation of a remote pod, or 0. The programs use it to detect address reuse."""

    def __iter__(self) -> Iterator[int]:
        return iter(astuple(self))

    def hiding(self, identity: int) -> Self:
        """Return a blocked entry with the prefix identity that it hides, or another unchanged."""
        scope, number = divmod(identity, 1 << IdentityScope.SHIFT)
        if scope != IdentityScope.PREFIX or not self.flags & IpcacheFlag.BARRED:
            return self
        return replace(self, flags=self.flags | IpcacheFlag.HIDES_PREFIX | number >> 16 << 8, owner=number & 0xFFFF)

    @property
    def hidden_identity(self) -> int:
        """The prefix identity that a blocked entry hides, or 0."""
        if not self.flags & IpcacheFlag.HIDES_PREFIX:
            return 0
        return IdentityScope.PREFIX << IdentityScope.SHIFT | self.flags >> 8 << 16 | self.owner

    def _replace(self, **fields: int) -> Self:
        return replace(self, **fields)
