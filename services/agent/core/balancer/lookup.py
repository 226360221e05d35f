"""Looks up Service frontends in the BPF map, with the logic of bpf/lib/lb/frontend.h."""

from collections.abc import Callable
from ipaddress import ip_address

from cilia.abi import maps
from cilia.abi.enums import FrontendFlag, HostAddressKind
from cilia.abi.structs import Frontend, FrontendKey, HostAddressKey
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.address import ip_text, is_ipv4, parse_packed, unpack_ip
from services.agent.core.balancer.frontends import ANY_NODE


class FrontendLookup:
    """Reads cilia_frontends.

    Args:
        is_node: Returns True if an address belongs to any node.
    """

    def __init__(self, objects: LoadedObject, is_node: Callable[[str], bool]) -> None:
        self._frontends = objects.map(maps.FRONTENDS)
        self._own = objects.map(maps.HOST_ADDRESSES)
        self._is_node = is_node

    def close(self) -> None:
        """Close the maps."""
        self._frontends.close()
        self._own.close()

    def match(self, to: FrontendKey) -> tuple[FrontendKey, Frontend] | None:
        """Return the entry for a destination that is known to be a frontend, and its key.

        For an unused port of a Service's address, it is the wildcard entry that drops the packet.
        """
        wildcards = (FrontendKey(to.address, 0, 0, is_external) for is_external in (False, True))
        found = ((key, frontend) for key in wildcards if (frontend := self._frontends.lookup(key)))
        return self._match_port(to) or next(found, None)

    def _match_port(self, to: FrontendKey) -> tuple[FrontendKey, Frontend] | None:
        for key in (to, to._replace(address=parse_packed(ANY_NODE[not is_ipv4(unpack_ip(to.address))]))):
            if (frontend := self._frontends.lookup(key)) is not None:
                return key, frontend
        return None

    def find(self, to: FrontendKey) -> tuple[FrontendKey, Frontend] | None:
        """Return the key and entry for any destination, or None if it is not a frontend."""
        found, address = self._match_port(to), ip_text(unpack_ip(to.address))
        if found is None or ip_address(address).is_loopback or ip_address(address).is_unspecified:
            return None
        key, frontend = found
        if key == to or self._own.lookup(HostAddressKey(to.address)) == HostAddressKind.OWN:
            return found
        is_of_all = not to.is_external and not frontend.flags & FrontendFlag.HOST_PORT
        return found if is_of_all and self._is_node(address) else None
