"""Reads and writes cilia_endpoints, the BPF map of local pods, and routers' rows in cilia_devices.

The map is pinned, so it outlives the agent. ``read`` has its own file descriptor, so it may run
outside the writer's thread, but only in one thread at a time.
"""

from typing import Final

from cilia.abi import maps
from cilia.abi.enums import DeviceRole, EndpointFlag
from cilia.abi.structs import Device, Endpoint, EndpointKey
from cilia.abi.structs import Endpoint as EndpointValue
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.address import Prefix, pack_ip, parse_packed, unpack_ip
from services.agent.core.endpoint.store import Pod
from services.agent.core.ipcache.revisions import AddressRevisions


class EndpointMap:
    """The map cilia_endpoints: a pod's link, identity and policy slot by address."""

    def __init__(self, objects: LoadedObject, revisions: AddressRevisions) -> None:
        self._map, self._read_map = objects.map(maps.ENDPOINTS), objects.map(maps.ENDPOINTS)
        self._revisions = revisions
        self._devices = objects.map(maps.DEVICES)
        self._routers = {index: each for index, each in self._devices.items() if each.role == DeviceRole.ROUTER}
        """The entries of cilia_devices that make pods routers, by the index of the pod's link."""
        self.entries: Final = self.read()
        """The expected entries by address: those read at startup, updated by the agent's writes."""
        self.writes = 0
        """Counter of the agent's own writes."""

    def close(self) -> None:
        """Close the map's file descriptors."""
        self._map.close()
        self._read_map.close()
        self._devices.close()

    def read(self) -> dict[int, EndpointValue]:
        """Return the entries in the kernel, by address."""
        return {unpack_ip(key.address): value for key, value in self._read_map.items()}

    def put_pod(self, pod: Pod, slot: int) -> None:
        """Write an entry for each address of a pod. With slot 0, all of its packets are dropped.

        Raises:
            MapFull: The map is full.
        """
        mac = bytes.fromhex(pod.mac.replace(":", ""))
        flags = (EndpointFlag.AUDIT if pod.audit else 0) | (EndpointFlag.QUEUED if pod.ingress_rate else 0)
        flags |= EndpointFlag.PROXY_ARP if pod.segment else 0
        value = EndpointValue(pod.ifindex, pod.identity, pod.id, slot, mac, flags)
        ipv4, ipv6 = (parse_packed(each or "::") for each in pod.addresses)
        self._set_router(pod.ifindex, Device(ipv4, ipv6, DeviceRole.ROUTER, 0) if pod.is_router else None)
        for address in pod.address_ints:
            self.put(address, value)

    def put(self, address: int, value: EndpointValue) -> None:
        """Write the entry of a pod address, keeping any MAC address that the programs have learnt.

        If the link has changed, the pod's flows are re-evaluated, because they cache the next hop.
        They are also re-evaluated when the pod loses or regains its policy slot.

        Raises:
            MapFull: The map is full.
        """
        previous, key = self.entries.get(address), EndpointKey(pack_ip(address))
        value = with_learnt_mac(value, self._map.lookup(key))
        self._map.update(key, value)
        self._revisions.invalidate_verdicts()
        if previous is not None and _flow_cached_fields(previous) != _flow_cached_fields(value):
            self._revisions.renew(Prefix(address))
        self.entries[address] = value
        self.writes += 1

    def remove(self, address: int) -> None:
        """Delete the entry of a pod address."""
        if known := self.entries.get(address):
            self._set_router(known.ifindex, None)
        self._map.delete(EndpointKey(pack_ip(address)))
        self._revisions.invalidate_verdicts()
        self.entries.pop(address, None)
        self.writes += 1

    def renew(self, address: int) -> None:
        """Make the data plane re-evaluate each flow of an address on its next packet."""
        self._revisions.renew(Prefix(address))

    def _set_router(self, ifindex: int, device: Device | None) -> None:
        if device is not None:
            self._devices.update(ifindex, device)
            self._routers[ifindex] = device
        elif ifindex in self._routers:
            self._devices.delete(ifindex)
            del self._routers[ifindex]


def _flow_cached_fields(value: EndpointValue) -> tuple[int, bytes, bool]:
    return value.ifindex, value.mac, bool(value.policy_slot)


def with_learnt_mac(wanted: Endpoint, present: Endpoint | None) -> Endpoint:
    """Return an entry with the MAC address that the kernel's entry has learnt on the same link.

    The BPF programs learn such an address from the pod's packets (bpf/lib/emit/pod_mac.h).
    """
    if present is None or present.ifindex != wanted.ifindex or not present.flags & EndpointFlag.MAC_LEARNT:
        return wanted
    flags = int(wanted.flags) & ~int(EndpointFlag.MAC_LEARNT) | present.flags & EndpointFlag.MAC_LEARNT
    return wanted._replace(mac=present.mac, flags=flags)
