"""Writes cilia_devices, the BPF map with the role and addresses of each host device.

It is updated in two steps, before and after the programs are attached. See bpf/maps/device.h.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from cilia.abi import maps
from cilia.abi.enums import DeviceRole
from cilia.abi.structs import Device
from cilia.kernel.datapath.objects import LoadedObject


@contextmanager
def updating_devices(objects: LoadedObject, devices: Mapping[int, Device]) -> Iterator[None]:
    """Write ``devices`` around a block that attaches their programs.

    A device's programs must know its link type from their first packet on. Pods' packets must not
    be routed to the device before its programs are there, so it gets its role only afterwards.
    """
    with objects.map(maps.DEVICES) as table:
        found = {index: each for index, each in table.items() if each.role != DeviceRole.ROUTER}  # those are pods'
        table.update_many(
            (index, device._replace(role=DeviceRole.UNKNOWN))
            for index, device in devices.items()
            if index not in found or found[index].is_l3 != device.is_l3
        )
        yield
        table.delete_many(found.keys() - devices.keys())
        table.update_many(each for each in devices.items() if found.get(each[0]) != each[1])
