"""Attaches host_lookup, which checks what the devices' programs miss (bpf/lib/host/delivery.h)."""

import errno
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from cilia.abi.codec import U32, MapLayout
from cilia.abi.kinds import MapKind
from cilia.kernel.datapath.descriptor import Descriptor
from cilia.kernel.datapath.errors import KernelError
from cilia.kernel.datapath.links import AttachType, Link
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.datapath.loader.attachments import LINK

HOST_LOOKUP: Final = "host_lookup"
LOOKUP_PIN: Final = f"{LINK}{HOST_LOOKUP}"
_DEVICES: Final = MapLayout("cilia_host_devices", MapKind.HASH, U32, U32, 4096, 0x1)


def ensure_lookup(objects: LoadedObject, pins: Path, filtered: Iterable[int]) -> bool:
    """Attach the program to this network namespace. Return True if it was not attached.

    Args:
        filtered: Indexes of the devices whose packets pass host_ingress.
    """
    with objects.map(_DEVICES) as devices:
        wanted, found = dict.fromkeys(filtered, 1), dict(devices.items())
        devices.delete_many(found.keys() - wanted.keys())
        devices.update_many(wanted.items() - found.items())
    pin, program = pins / LOOKUP_PIN, objects.program(HOST_LOOKUP)
    if pin.exists():
        try:
            with Link.open_pinned(pin) as link:
                was_other = link.info().program_id != program.id
                link.update(program)  # only this reveals a detached link
                return was_other
        except KernelError as error:
            if error.errno != errno.ENOLINK:
                raise
        pin.unlink()
    with (
        Descriptor(os.open("/proc/thread-self/ns/net", os.O_RDONLY)) as namespace,
        Link.attach(program, AttachType.SK_LOOKUP, namespace.fileno()) as link,
    ):
        link.pin(pin)
    return True
