"""Creates Cilia's own network devices on the node.

::

    cilia_host   has the pods' gateway addresses, so that the node responds on them
        |        veth pair
    cilia_net    keeps the pods' shared tc blocks alive, which are freed with their last device;
                 packets routed to it are dropped and reported, without neighbour resolution
    cilia_vxlan  VXLAN with the remote end set per packet (collect metadata); no learning
                 or neighbour resolution. Exists only if a setting or encryption needs the tunnel.

Existing devices are reused after a restart. Calls block on the kernel's RTNL lock and must run in
the worker thread.
"""

import errno
import logging
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final

from cilia.abi.enums import DeviceRole, L3Kind
from cilia.abi.structs import Device
from cilia.contracts.encryption import DEVICES as WIREGUARD_DEVICES
from cilia.kernel.datapath.features import reads_ipsec_policies
from cilia.runtime.netlink.requests import (
    add_address,
    delete_address,
    delete_link,
    disable_arp,
    disable_link_local,
    new_local_veth,
    new_vxlan,
    set_mtu,
    set_up,
)
from cilia.runtime.netlink.rtnetlink import RtNetlink
from cilia.runtime.netlink.tc import TcBlocks, bind_to_blocks
from services.agent.base.config import MAX_MTU_BYTES, Config, HostRouting, NativeFallback
from services.agent.base.datapath.loader.encryption import UNENCRYPTED, DatapathEncryption, wireguard_mtu
from services.agent.base.datapath.loader.sysctls import enable_forwarding, enable_ipv6, loosen_rp_filter
from services.agent.base.datapath.loader.uplinks import (
    Segment,
    carries_traffic,
    find_segments,
    select_uplinks,
    underlay_of,
)
from services.agent.base.datapath.netlink.addresses import DeviceAddress, read_addresses
from services.agent.base.datapath.netlink.queries import Link, ifindex, read_links
from services.agent.base.datapath.netlink.xfrm import has_ipsec_policies
from services.agent.base.errors import LinkFailed

log = logging.getLogger(__name__)

VXLAN_OVERHEAD_BYTES: Final = 50
MIN_IPV6_MTU_BYTES: Final = 1280
HOST, NET, VXLAN = "cilia_host", "cilia_net", "cilia_vxlan"
VXLAN_ADDRESS: Final = "127.193.26.3"
"""An unused address. On a device without an address, even a loose rp_filter is strict."""
RT_SCOPE_HOST: Final = 254
"""The scope that keeps netfilter from masquerading with an address."""


@dataclass(frozen=True, slots=True)
class NodeDevices:
    """Indexes of the node's devices; the pods' MTU is the underlay's less the encapsulation."""

    host: int
    net: int
    vxlan: int
    """0: no tunnel."""
    uplinks: tuple[int, ...]
    """The named uplinks, or the device with the node's address. XDP uses these."""
    mtu_bytes: int
    entries: Mapping[int, Device] = field(default_factory=dict)
    """Entries of cilia_devices."""
    hooked_names: tuple[str, ...] = ()
    has_ipsec: bool = False
    """The host has IPsec policies that the programs cannot see. Only ``auto`` routing checks."""
    problems: tuple[str, ...] = ()
    repairs: int = 0
    """How often one of Cilia's own devices was found deleted or down."""
    subnets: Mapping[int, IPv4Network | IPv6Network] = field(default_factory=dict)
    """Subnets of the node's addresses by IP version. They are read only for ``native_fallback``."""
    underlay_mtu_bytes: int = 1500
    encryption: DatapathEncryption = UNENCRYPTED
    wireguard: tuple[int, ...] = ()
    """The WireGuard devices, which the encryption subsystem creates."""
    segments: Mapping[int, Segment] = field(default_factory=dict, compare=False)
    """The Ethernet devices that lead out of the host. The programs do not depend on them."""

    @property
    def hooked(self) -> tuple[int, ...]:
        """All devices that get the uplink programs."""
        return tuple(dict.fromkeys([*self.uplinks, *_hooked(self.entries)]))


def ensure_devices(
    config: Config, blocks: TcBlocks, before: NodeDevices | None = None, encryption: DatapathEncryption = UNENCRYPTED
) -> NodeDevices:
    """Read the host's devices, and create, update or remove Cilia's own to match.

    Args:
        before: The previous result. With it, a missing address or uplink is listed in ``problems``,
            because it may be back soon.

    Raises:
        LinkFailed: The kernel refused a device. At the start: no device has the node's address, or
            an uplink that is named without a pattern is missing.
    """
    with RtNetlink() as netlink:
        try:
            return _ensure_devices(netlink, config, blocks, before, encryption)
        except OSError as error:
            raise LinkFailed("creation", "cilia_*", "", str(error)) from error


def reapply_host_settings(config: Config, devices: NodeDevices) -> bool:
    """Set the sysctls again; return true if ``devices`` is out of date, for IPsec or a sysctl."""
    return bool(_set_sysctls(config, devices.hooked_names)) or _has_ipsec(config) != devices.has_ipsec


def set_gateways(ifindex: int, gateways: Iterable[str]) -> None:
    """Give ``cilia_host`` the pods' gateway addresses, and remove the ones that they replace.

    A previous gateway may now be the address of another host, which the node would not reach.
    """
    wanted = [*map(ip_address, gateways)]
    with RtNetlink() as netlink:
        found = (each for each in read_addresses(netlink) if each.ifindex == ifindex and each.is_global)
        own = [ip_address(each.address) for each in found if each.prefix_bits == 8 * len(each.address)]
        replaced = [old for old in own if old not in wanted and any(new.version == old.version for new in wanted)]
        requests = [add_address(ifindex, str(each)) for each in wanted]
        requests += [delete_address(ifindex, str(each)) for each in replaced]
        for error in netlink.call_many(requests):
            if error not in (0, errno.EEXIST):
                raise LinkFailed("address configuration", HOST, "", os.strerror(error))


def _ensure_devices(
    netlink: RtNetlink, config: Config, blocks: TcBlocks, before: NodeDevices | None, encryption: DatapathEncryption
) -> NodeDevices:
    addresses, links = list(read_addresses(netlink)), read_links(netlink)
    own = [*filter(None, (config.ipv4, config.ipv6))]
    entries, uplinks, problems = select_uplinks(links, addresses, own=own, names=config.uplinks)
    underlay = links.get(underlay_of(addresses, config.ipv4))
    if underlay is not None:
        outer_mtu = underlay_mtu(config, underlay, [links[index] for index in _hooked(entries, DeviceRole.UPLINK)])
    elif before is not None:
        outer_mtu = before.underlay_mtu_bytes
    else:
        reason = "no device has this address; set 'ipv4' to an address of this node"
        raise LinkFailed("lookup", f"the device with address {config.ipv4}", "", reason)
    for name in config.uplinks if before is None else ():
        if not name.endswith("+") and not ifindex(name):
            raise LinkFailed("lookup", f"uplink {name!r}", "", "no device of this name (setting 'uplinks')")
    names = tuple(links[index].name for index in _hooked(entries))
    problems += _set_sysctls(config, names)
    host, net, vxlan = (before.host, before.net, before.vxlan) if before else (0, 0, 0)
    is_damaged = any(index and not (index in links and links[index].is_up) for index in (host, net, vxlan))
    if is_damaged:
        log.warning("one of the devices %s, %s or %s was deleted or set down; restoring it", HOST, NET, VXLAN)
    mtu, has_tunnel = inner_mtu(config, outer_mtu, encryption), config.has_tunnel or bool(encryption.port)
    mtus = {links[index].mtu_bytes for index in (host, net, vxlan) if index in links}
    if mtus != {mtu} or is_damaged or has_tunnel != bool(vxlan):
        host, net, vxlan = _own_devices(netlink, config, blocks, mtu, (host, net, vxlan), has_tunnel=has_tunnel)
    if vxlan:
        _accept_nodes_in_tunnel(netlink, vxlan)
    wireguard = tuple(index for index, link in links.items() if link.name in WIREGUARD_DEVICES)
    role = DeviceRole.UPLINK if encryption.has_uplinks else DeviceRole.IGNORED
    entries |= dict.fromkeys(wireguard, Device(bytes(16), bytes(16), role, L3Kind.WIREGUARD))
    entries |= dict.fromkeys(filter(None, (host, net, vxlan)), Device(bytes(16), bytes(16), DeviceRole.IGNORED, 0))
    repairs = before.repairs + is_damaged if before else 0
    subnets = dict(before.subnets if before else {})  # a missing address may be back soon
    if config.native_fallback is not NativeFallback.NONE:
        subnets |= subnets_of(own, addresses, links)
    return NodeDevices(
        host,
        net,
        vxlan,
        uplinks,
        mtu,
        entries,
        names,
        _has_ipsec(config),
        problems,
        repairs,
        subnets,
        outer_mtu,
        encryption,
        wireguard,
        find_segments(links, addresses, entries),
    )


def subnets_of(
    own: Iterable[str], addresses: Iterable[DeviceAddress], links: Mapping[int, Link]
) -> dict[int, IPv4Network | IPv6Network]:
    """Return the widest subnet of each of the node's addresses, by IP version.

    An address on ``lo`` or a dummy device has no neighbours, whatever its prefix length is.
    """
    wanted = {ip_address(each).packed for each in own}
    found = [
        ip_network((each.address, each.prefix_bits), strict=False)
        if each.ifindex in links and carries_traffic(links[each.ifindex])
        else ip_network(each.address)
        for each in addresses
        if each.address in wanted
    ]
    return {each.version: each for each in sorted(found, key=lambda each: each.num_addresses)}


def _own_devices(
    netlink: RtNetlink, config: Config, blocks: TcBlocks, mtu: int, previous: tuple[int, int, int], *, has_tunnel: bool
) -> tuple[int, int, int]:
    """Create or update Cilia's devices; return the indexes of HOST, NET and VXLAN.

    A deleted device gets its ``previous`` index again, because programs and routes refer to it.
    """
    if not ifindex(HOST):
        netlink.call(*new_local_veth(HOST, peer=NET, mtu_bytes=mtu, indexes=previous[:2]))
    port = config.vxlan_port if has_tunnel else None
    host, net, vxlan = ifindex(HOST), ifindex(NET), _ensure_vxlan(netlink, port, previous[2])
    with suppress(FileExistsError):
        netlink.call(*bind_to_blocks(net, blocks))
    netlink.call(*disable_arp(net))
    for name, index in ((HOST, host), (NET, net), (VXLAN, vxlan)):
        if index:
            netlink.call(*set_mtu(index, mtu))
            with suppress(OSError):  # without IPv6, or with an MTU that is too small for it
                netlink.call(*disable_link_local(index))
            if config.pool6:
                enable_ipv6(name)
            netlink.call(*set_up(index))
    return host, net, vxlan


def _ensure_vxlan(netlink: RtNetlink, vxlan_port: int | None, previous: int) -> int:
    """Create the VXLAN device and return its index. Without a port, delete it and return 0."""
    vxlan = ifindex(VXLAN)
    if vxlan_port is None:
        if vxlan:
            netlink.call(*delete_link(VXLAN))
        return 0
    if not vxlan:
        netlink.call(*new_vxlan(VXLAN, vxlan_port, previous))
        vxlan = ifindex(VXLAN)
    netlink.call(*disable_arp(vxlan))
    return vxlan


def _accept_nodes_in_tunnel(netlink: RtNetlink, vxlan: int) -> None:
    """Let replies from other nodes' addresses pass rp_filter, although no route leads back here.

    They reach the stack if its NAT rules have sent a pod to that node. from_overlay has checked
    their source.
    """
    with suppress(FileExistsError):
        netlink.call(*add_address(vxlan, VXLAN_ADDRESS, RT_SCOPE_HOST))
    loosen_rp_filter(VXLAN)


def pod_mtu(config: Config, underlay: Link, uplinks: Iterable[Link]) -> int:
    """Return the MTU of pods without encryption."""
    return inner_mtu(config, underlay_mtu(config, underlay, uplinks), UNENCRYPTED)


def underlay_mtu(config: Config, underlay: Link, uplinks: Iterable[Link]) -> int:
    """Return the MTU of the network between the nodes."""
    mtu = underlay.mtu_bytes
    if not carries_traffic(underlay):  # a routed host with its address on lo
        mtu = min((link.mtu_bytes for link in uplinks if carries_traffic(link)), default=mtu)
    return config.mtu or min(mtu, MAX_MTU_BYTES)


def inner_mtu(config: Config, underlay_bytes: int, encryption: DatapathEncryption) -> int:
    """Return the MTU of pods. IPv6 needs 1280 bytes, so the tunnel may have to fragment."""
    mtu = wireguard_mtu(underlay_bytes) if encryption.port else underlay_bytes
    if config.has_tunnel or encryption.port:
        mtu -= VXLAN_OVERHEAD_BYTES
    return max(mtu, MIN_IPV6_MTU_BYTES) if config.pool6 else mtu


def _hooked(entries: Mapping[int, Device], *roles: DeviceRole) -> list[int]:
    roles = roles or (DeviceRole.UPLINK, DeviceRole.BRIDGE)
    return [index for index, device in entries.items() if device.role in roles]


def _set_sysctls(config: Config, devices: Iterable[str]) -> tuple[str, ...]:
    """Set the sysctls; return the problem if that fails."""
    try:
        if changed := enable_forwarding(devices, ipv6=bool(config.pool6)):
            log.info("set sysctls for forwarding: %s", ", ".join(changed))
        for name in (HOST, NET, VXLAN) if config.pool6 else ():
            enable_ipv6(name)
        loosen_rp_filter(VXLAN)
    except OSError as error:
        return (str(error.strerror),)
    return ()


def _has_ipsec(config: Config) -> bool:
    return config.host_routing is HostRouting.AUTO and not reads_ipsec_policies() and has_ipsec_policies()
