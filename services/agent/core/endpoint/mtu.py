"""Changes the MTU of running pods. Calls block on the kernel's RTNL lock and must run in the worker
thread.
"""

import logging
import sys
from collections.abc import Callable, Mapping
from typing import Final

from cilia.runtime.net.netns import NoNetworkNamespace, inside
from cilia.runtime.netlink.requests import IFINFOMSG, IFLA_MTU, RTM_GETLINK, set_mtu
from cilia.runtime.netlink.rtnetlink import RtNetlink, attributes

log = logging.getLogger(__name__)

IFLA_LINK: Final = 5


def change_pod_mtus(pods: Mapping[int, str], new_mtu: Callable[[int], int]) -> None:
    """Change both ends of each link. A pod that cannot be changed relies on ICMP errors.

    Args:
        pods: Index of the host's end -> the pod's network namespace.
        new_mtu: Returns the MTU for a device that has the given one.
    """
    with RtNetlink() as host:
        for index, netns in pods.items():
            try:
                with inside(netns):
                    pod = RtNetlink()
                with pod:
                    _change_pair(host, pod, index, new_mtu)
            except (NoNetworkNamespace, OSError) as error:
                log.warning("failed to change the MTU of the pod in %s: %s", netns, error)


def _change_pair(host: RtNetlink, pod: RtNetlink, host_index: int, new_mtu: Callable[[int], int]) -> None:
    host_mtu, pod_index = _mtu_and_peer(host, host_index)
    pod_mtu, peer = _mtu_and_peer(pod, pod_index)
    if peer != host_index:
        raise OSError("the pod's interface has moved to another network namespace")
    ends = [(host, host_index, host_mtu), (pod, pod_index, pod_mtu)]
    # A veth device drops a packet that exceeds its peer's MTU. In this order, the pod sends none.
    for netlink, index, mtu in ends if new_mtu(host_mtu) > host_mtu else reversed(ends):
        if new_mtu(mtu) != mtu:
            netlink.call(*set_mtu(index, new_mtu(mtu)))


def _mtu_and_peer(netlink: RtNetlink, index: int) -> tuple[int, int]:
    found = attributes(netlink.get(RTM_GETLINK, IFINFOMSG.pack(0, 0, index, 0, 0))[IFINFOMSG.size :])
    return int.from_bytes(found[IFLA_MTU], sys.byteorder), int.from_bytes(found.get(IFLA_LINK, b""), sys.byteorder)
