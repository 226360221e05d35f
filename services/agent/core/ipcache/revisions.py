"""Makes the data plane re-evaluate existing flows after an address's identity or node has changed.

Each address maps to a revision counter in the BPF map cilia_addresses. Incrementing the counter
invalidates the verdicts that are stored for the address's flows.
"""

from cilia.abi import maps
from cilia.abi.enums import PolicyLimit
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.address import HOST_BITS, Prefix
from services.agent.base.datapath.change import ChangeCounter


class AddressRevisions:
    """The map cilia_addresses: one counter for all addresses of a bucket."""

    def __init__(self, objects: LoadedObject) -> None:
        self._memory = objects.array(maps.ADDRESSES)
        self._change = ChangeCounter(objects)

    def close(self) -> None:
        """Unmap the counters."""
        self._memory.close()
        self._change.close()

    def invalidate_verdicts(self) -> None:
        """Invalidate cached verdicts, such as denials. Call this after changing an address's
        entry.
        """
        self._change.invalidate()

    def renew(self, prefix: Prefix) -> None:
        """Make the data plane re-evaluate each flow of a prefix on its next packet."""
        with self._change.under_way():
            self._memory.add_each_u32(buckets_of(prefix))

    def invalidate_all_flows(self) -> None:
        """Make the data plane re-evaluate every flow on its next packet."""
        with self._change.under_way():
            self._memory.add_each_u32(range(PolicyLimit.ADDRESS_BUCKETS))


def buckets_of(prefix: Prefix) -> range:
    """Return the buckets of a prefix's addresses, as bpf/lib computes them."""
    free = HOST_BITS - prefix.length
    if 1 << free >= PolicyLimit.ADDRESS_BUCKETS:
        return range(PolicyLimit.ADDRESS_BUCKETS)
    first = prefix.address % PolicyLimit.ADDRESS_BUCKETS
    return range(first, first + (1 << free))
