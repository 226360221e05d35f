"""Finds the ``cidr:`` label of an external address from its identity. No I/O."""

from collections.abc import Callable, Mapping
from functools import lru_cache

from cilia.contracts.identities import prefix_range
from cilia.contracts.tables import PrefixRow
from services.agent.base.address import Prefix, prefix

_prefix = lru_cache(maxsize=4096)(prefix)


class PrefixLabels:
    """An index of the prefixes table by identity, rebuilt when it turns out to be out of date."""

    def __init__(self, rows: Callable[[], Mapping[str, PrefixRow]]) -> None:
        self._rows = rows
        self._cidrs: dict[int, str] = {}
        self._may_rebuild = True

    def begin_batch(self) -> None:
        """Allow one more rebuild, so that events with a deleted identity stay cheap."""
        self._may_rebuild = True

    def find(self, identity: int, address: int) -> tuple[str, ...]:
        """Return the label of the longest prefix in a policy that has the address, if any."""
        if int(identity) not in prefix_range():
            return ()
        rows = self._rows()
        row = rows.get(self._cidrs.get(identity, ""))
        if (row is None or row.identity != identity) and self._may_rebuild:
            self._cidrs, self._may_rebuild = {each.identity: cidr for cidr, each in rows.items()}, False
        cidr = self._cidrs.get(identity)
        return (_label(cidr),) if cidr and _prefix(cidr).holds(Prefix(address)) else ()


@lru_cache(maxsize=4096)
def _label(cidr: str) -> str:
    """Spell a prefix as Cilium does: dashes replace colons, but never begin or end the address."""
    address, _, length = cidr.replace(":", "-").partition("/")
    return f"cidr:{'0' * address.startswith('-')}{address}{'0' * address.endswith('-')}/{length}"
