"""Creates a pod's veth pair with its addresses and routes, and rolls back on failure.

::

    pod's namespace                      node's namespace
    eth0  a.b.c.d/32, default via gw --- lxc<id>  clsact on the shared blocks, route a.b.c.d/32
          gw is at GATEWAY_MAC                    (for the node's own traffic to the pod)

IPv6 works the same way with a /128. Duplicate address detection is off, because the node allocated
the address. Link-local addresses and router advertisements are off too, so the link carries only
the pod's own traffic.

The pod's device is created directly in its namespace, because moving it would cost an RCU grace
period. The device is brought up last, after the BPF programs are attached and the host side is up.
It then has a carrier and can send immediately. A rate limit is a qdisc on the sending side. All
calls block on the kernel's RTNL lock and must run in the worker thread.
"""

import errno
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from cilia.abi import defaults
from cilia.contracts.agent import staged_interface
from cilia.runtime.net.netns import NoNetworkNamespace, inside, open_netns
from cilia.runtime.netlink.requests import (
    add_address,
    add_default_route,
    delete_group,
    delete_link,
    disable_arp,
    disable_link_local,
    new_veth,
    set_group,
    set_host_route,
    set_neighbour,
    set_up,
    sync_link_state,
)
from cilia.runtime.netlink.rtnetlink import Request, RtNetlink
from cilia.runtime.netlink.tc import TcBlocks, bind_to_blocks
from services.agent.base.datapath.loader.devices import HOST
from services.agent.base.datapath.loader.sysctls import enable_ipv6
from services.agent.base.datapath.netlink.queries import ifindex, mac_of
from services.agent.base.datapath.netlink.rates import limit_rate
from services.agent.base.errors import DefaultRouteTaken, InterfaceTaken, LinkFailed

GATEWAY_MAC: Final = defaults.GATEWAY_MAC.hex(":")
"""MAC address of the host's end of every pod link. Pods see it as their gateway's address."""
LOOPBACK: Final = 1
DELETION_GROUP: Final = 0xC111A
"""Group of the links that are about to be removed."""


@dataclass(frozen=True, slots=True)
class PodLink:
    """Desired configuration of a pod's link. ``mtu_bytes`` excludes any encapsulation."""

    netns: str
    interface: str
    mac: str
    gateways: tuple[tuple[str, str], ...]
    """(the pod's address, its gateway) of each family, as text."""
    host_interface: str
    mtu_bytes: int
    ingress_rate: int = 0
    egress_rate: int = 0
    """Ingress and egress rate limits in bits per second; 0 means no limit."""
    is_silent: bool = False
    """The pod's end does no neighbour discovery, so it sends no multicast reports either."""
    staging_netns: str = ""
    """If set, the pod's end is left unconfigured in this namespace, for Docker to move."""
    route_metric: int = 0
    """Metric of the default routes. Each link of a namespace needs its own."""


class PodLinks:
    """Connects pods. Use it only in the worker thread that created it, in the node's namespace."""

    def __init__(self, blocks: TcBlocks) -> None:
        self._blocks = blocks
        self._host = RtNetlink()

    def close(self) -> None:
        """Close the netlink socket. The links remain."""
        self._host.close()

    def connect(self, link: PodLink) -> int:
        """Connect a pod, replacing any link of the same name. Return the index of the host's end.

        The pod's end of a previous link is replaced too. It can outlive a node that ran in a
        container, because the kernel may take minutes to delete that node's namespace.

        Raises:
            NoNetworkNamespace: The pod's namespace cannot be entered, or belongs to a node.
            InterfaceTaken: The pod already has another device of that name.
            LinkFailed: The kernel refused a step. Earlier steps are rolled back.
        """
        self.disconnect(link.host_interface)
        if link.staging_netns:
            return self._create_staged_pair(link)
        with open_netns(link.netns) as netns:
            with inside(link.netns):
                if ifindex(HOST):
                    raise NoNetworkNamespace(link.netns, "this network namespace belongs to a node, not to a pod")
                is_taken, is_ours = ifindex(link.interface), mac_of(link.interface) == link.mac
                if is_taken and not is_ours:
                    raise InterfaceTaken(link.interface, link.netns)
                pod = RtNetlink()
            try:
                if is_taken:
                    _send_batch(pod, "removal", link.interface, link.netns, [delete_link(link.interface)])
                return self._connect(link, pod, netns)
            except LinkFailed:
                self.disconnect(link.host_interface)
                raise
            finally:
                pod.close()

    def restore_host_end(self, link: PodLink, ifindex: int) -> None:
        """Bring the host's end of a link up, and give it its routes and neighbours again.

        Raises:
            LinkFailed: The kernel refused a step, for example because the link is gone.
        """
        _enable_host_ipv6(link)
        _send_batch(self._host, "configuration", link.host_interface, "", _host_side_requests(link, ifindex))

    def disconnect(self, *host_interfaces: str) -> None:
        """Delete pod links, if they exist, together with their routes and qdiscs.

        Several links are deleted as a group, so that the kernel waits only once.
        """
        requests = [delete_link(name) for name in host_interfaces]
        if len(host_interfaces) > 1:
            requests = [*(set_group(name, DELETION_GROUP) for name in host_interfaces), delete_group(DELETION_GROUP)]
        for error in self._host.call_many(requests):
            if error not in (0, errno.ENODEV):
                raise LinkFailed("removal", ", ".join(host_interfaces), "", os.strerror(error))

    def ifindex(self, interface: str) -> int:
        """Return the index of a device of the node, 0 if there is none."""
        return ifindex(interface)

    def _create_staged_pair(self, link: PodLink) -> int:
        with open_netns(link.staging_netns) as netns:
            try:
                return self._create_pair(link, staged_interface(link.mac), netns)
            except LinkFailed:
                self.disconnect(link.host_interface)
                raise

    def _create_pair(self, link: PodLink, peer: str, netns: int) -> int:
        """Create the pair, configure the host's end, and return its index."""
        pair = new_veth(
            link.host_interface, GATEWAY_MAC, peer=peer, peer_mac=link.mac, peer_netns=netns, mtu_bytes=link.mtu_bytes
        )
        _send_batch(self._host, "creation", link.interface, link.netns, [pair])
        host_index = self.ifindex(link.host_interface)
        _send_batch(self._host, "configuration", link.host_interface, "", [disable_link_local(host_index)])
        _enable_host_ipv6(link)
        _send_batch(self._host, "attachment", link.host_interface, "", [bind_to_blocks(host_index, self._blocks)])
        _send_batch(self._host, "configuration", link.host_interface, "", _host_side_requests(link, host_index))
        return host_index

    def _connect(self, link: PodLink, pod: RtNetlink, netns: int) -> int:
        host_index = self._create_pair(link, link.interface, netns)
        with inside(link.netns):
            pod_index = ifindex(link.interface)
            _prepare_ipv6(link)
        _send_batch(pod, "configuration", link.interface, link.netns, _pod_side_requests(link, pod_index))
        routes = [add_default_route(pod_index, each, metric=link.route_metric) for _, each in link.gateways]
        if errno.EEXIST in (errors := pod.call_many(routes)):
            raise DefaultRouteTaken(link.interface, link.netns)
        _raise_first_error(errors, "default route", link.interface, link.netns)
        with inside(link.netns):
            _announce_mac_changes(link)
        _send_batch(self._host, "configuration", link.host_interface, "", [sync_link_state(host_index)])
        return host_index


def random_mac() -> str:
    """Return a fresh locally administered unicast MAC address."""
    first, *rest = os.urandom(6)
    return ":".join(f"{byte:02x}" for byte in (first & 0xFC | 0x02, *rest))


def _pod_side_requests(link: PodLink, ifindex: int) -> list[Request]:
    """Return the netlink requests that configure the pod's end of the link."""
    requests = [disable_link_local(ifindex), set_up(LOOPBACK)]
    requests += [disable_arp(ifindex)] * link.is_silent
    requests += [add_address(ifindex, address) for address, _ in link.gateways]
    if link.egress_rate:
        requests.append(limit_rate(ifindex, link.egress_rate))
    requests.append(set_up(ifindex))
    return requests + [set_neighbour(ifindex, gateway, GATEWAY_MAC) for _, gateway in link.gateways]


def _host_side_requests(link: PodLink, ifindex: int) -> list[Request]:
    """Return the netlink requests that configure the host's end and the routes to the pod."""
    requests = [limit_rate(ifindex, link.ingress_rate)] if link.ingress_rate else []
    requests.append(set_up(ifindex))
    for address, _ in link.gateways:
        requests += [set_host_route(ifindex, address), set_neighbour(ifindex, address, link.mac)]
    return requests


def _enable_host_ipv6(link: PodLink) -> None:
    if any(":" in address for address, _ in link.gateways):
        try:
            enable_ipv6(link.host_interface)
        except OSError as error:
            raise LinkFailed("configuration", link.host_interface, "", str(error.strerror)) from error


def _prepare_ipv6(link: PodLink) -> None:
    """If the pod has an IPv6 address, enable IPv6 on its device and ignore router advertisements.

    Runtimes may create namespaces with IPv6 disabled. The thread must be in the pod's namespace.
    """
    if not any(":" in address for address, _ in link.gateways):
        return
    for switch in ("disable_ipv6", "accept_ra"):
        try:
            Path("/proc/sys/net/ipv6/conf", link.interface, switch).write_text("0")
        except OSError as error:
            raise LinkFailed("configuration", link.interface, link.netns, f"{switch}: {error.strerror}") from error


def _announce_mac_changes(link: PodLink) -> None:
    """Make the pod's device announce a new MAC address at once. The thread is in its namespace.

    This is optional: without it, the programs learn the address when the pod first sends.
    """
    for address, _ in link.gateways:
        family, switch = ("ipv6", "ndisc_notify") if ":" in address else ("ipv4", "arp_notify")
        with suppress(OSError):
            Path("/proc/sys/net", family, "conf", link.interface, switch).write_text("1")


def _send_batch(netlink: RtNetlink, step: str, interface: str, netns: str, requests: Sequence[Request]) -> None:
    """Send netlink requests in one batch.

    Raises:
        LinkFailed: The kernel refused a request.
    """
    _raise_first_error(netlink.call_many(requests), step, interface, netns)


def _raise_first_error(errors: Sequence[int], step: str, interface: str, netns: str) -> None:
    for error in filter(None, errors):
        raise LinkFailed(step, interface, netns, os.strerror(error))
