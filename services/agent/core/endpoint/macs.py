"""Preserves a pod's changed MAC address when the agent rewrites its entry in cilia_endpoints.

The BPF programs learn such an address from the pod's packets (bpf/lib/emit/pod_mac.h).
"""

from cilia.abi.enums import EndpointFlag
from cilia.abi.structs import Endpoint


def with_learnt_mac(wanted: Endpoint, present: Endpoint | None) -> Endpoint:
    """Return an entry with the MAC address that the kernel's entry has learnt on the same link."""
    if present is None or present.ifindex != wanted.ifindex or not present.flags & EndpointFlag.MAC_LEARNT:
        return wanted
    flags = int(wanted.flags) & ~int(EndpointFlag.MAC_LEARNT) | present.flags & EndpointFlag.MAC_LEARNT
    return wanted._replace(mac=present.mac, flags=flags)
