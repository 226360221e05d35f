"""Reads and writes cilia_non_masquerade, the BPF map of CIDRs exempt from masquerading."""

from collections.abc import Mapping

from cilia.abi import maps
from cilia.abi.structs import IpcacheKey
from cilia.kernel.datapath.errors import MapFull
from cilia.kernel.datapath.maps import Map
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.address import Prefix, pack_ip, unpack_ip
from services.agent.base.reconcile.plan import WriteResult


class NonMasqueradeMap:
    """The map cilia_non_masquerade. It is pinned, so it outlives the agent.

    ``read`` has its own descriptor, so it may run in a different thread than ``write``, but only in
    one thread at a time.
    """

    def __init__(self, objects: LoadedObject) -> None:
        self._map: Map[IpcacheKey, int] = objects.map(maps.NON_MASQUERADE)
        self._read_map: Map[IpcacheKey, int] = objects.map(maps.NON_MASQUERADE)

    def close(self) -> None:
        """Close the map."""
        self._map.close()
        self._read_map.close()

    def read(self) -> dict[Prefix, int]:
        """Return all prefixes in the map."""
        return {Prefix(unpack_ip(key.address), key.prefixlen): value for key, value in self._read_map.items()}

    def write(self, changes: Mapping[Prefix, int | None]) -> WriteResult[Prefix]:
        """Remove the prefixes whose value is None, and then add as many others as fit."""
        additions = [each for each, claims in changes.items() if claims is not None]
        self._map.delete_many(_key(each) for each, claims in changes.items() if claims is None)
        try:
            self._map.update_many((_key(each), 1) for each in additions)
        except MapFull as full:
            return WriteResult(full=str(full), left=frozenset(additions[full.done :]))
        return WriteResult()


def _key(each: Prefix) -> IpcacheKey:
    return IpcacheKey(each.length, pack_ip(each.address))
