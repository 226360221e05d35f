"""Checks both ends of a pod's link, and whether any process runs in its network namespace."""

import os
from ipaddress import ip_address

from cilia.runtime.net.netns import NoNetworkNamespace, inside, netns_cookie
from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.datapath.netlink.addresses import read_addresses
from services.agent.base.datapath.netlink.queries import ifindex
from services.agent.core.endpoint.store import Pod
from services.agent.features.cni.unprotected import oldest_processes


def find_link_problem(pod: Pod) -> str:
    """Return what is wrong with a pod's link, or an empty text. Blocks, in the node's namespace."""
    if not pod.ifindex or ifindex(pod.host_interface) != pod.ifindex:
        return f"the host-side veth {pod.host_interface} is missing"
    try:
        if pod.netns_cookie not in (0, netns_cookie(pod.netns)):
            return f"{pod.netns} now refers to a different network namespace"
        with inside(pod.netns):
            index = ifindex(pod.interface)
            with RtNetlink() as netlink:
                present = {each.address for each in read_addresses(netlink) if each.ifindex == index}
    except NoNetworkNamespace as error:
        return str(error)
    lacking = [address for address in pod.addresses if address and ip_address(address).packed not in present]
    return f"the interface lacks {', '.join(lacking)}" if lacking else ""


def has_process(pod: Pod) -> bool:
    """Return True if any process runs in a pod's network namespace. Blocks."""
    try:
        return os.stat(pod.netns).st_ino in oldest_processes()
    except OSError:
        return False
