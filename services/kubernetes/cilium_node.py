"""Decodes the fields of a CiliumNode that a migration from Cilium needs."""

from typing import Final

import msgspec

from services.kubernetes.api.objects import Metadata, Part

ROUTER: Final = "CiliumInternalIP"
"""The type of a CiliumNode's address on the device ``cilium_host``."""


class NodeAddress(Part, frozen=True):
    """An address of a CiliumNode."""

    type: str = ""
    ip: str = ""


class _Ipam(Part, frozen=True):
    pod_cidrs: tuple[str, ...] = msgspec.field(default=(), name="podCIDRs")


class _NodeSpec(Part, frozen=True):
    addresses: tuple[NodeAddress, ...] = ()
    ipam: _Ipam = _Ipam()
    health: dict[str, str] = msgspec.field(default_factory=dict)


class CiliumNode(Part, frozen=True):
    """The addresses and blocks under which Cilium's agents know a node."""

    metadata: Metadata
    spec: _NodeSpec = _NodeSpec()

    @property
    def routers(self) -> tuple[str, ...]:
        """The addresses from which the node itself calls other nodes' pods."""
        return tuple(each.ip for each in self.spec.addresses if each.type == ROUTER)

    def underlay_address(self, version: int) -> str:
        """Return the address at which Cilium's tunnels end; empty if there is none."""
        own = (each for kind in ("InternalIP", "ExternalIP") for each in self.spec.addresses if each.type == kind)
        return next((each.ip for each in own if (":" in each.ip) == (version == 6)), "")


read_cilium_node: Final = msgspec.json.Decoder(CiliumNode).decode
