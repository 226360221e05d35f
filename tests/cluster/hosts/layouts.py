"""Devices that tests add to a running node. Each function registers its removal with ``undo``."""

import fcntl
import os
import struct
from contextlib import suppress
from socket import if_nameindex
from threading import Event, Thread

from cilia.abi import maps
from cilia.abi.enums import DeviceRole
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import NetworkFailed, create_namespace, delete_namespace, ip
from cilia.kernel.datapath.descriptor import get_pinned
from cilia.kernel.datapath.maps import Map
from cilia.runtime.net.netns import inside
from cilia.runtime.net.readiness import readable
from laboratory.wait import block_until
from services.agent.base.datapath.netlink.queries import ifindex

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x1, 0x1000


def run(machine, *commands):
    ip(f"-n {machine.network}", commands)


def run_anyway(machine, *commands):
    for command in commands:
        with suppress(NetworkFailed):
            run(machine, command)


def add_addresses(machine, device, *addresses):
    run(machine, *(f"addr add {each} dev {device}" + " nodad" * (":" in each) for each in addresses))
    run(machine, f"link set {device} up")


def role_of(cluster, node, device):
    """Return a device's role in the node's cilia_devices, or None."""
    with inside(netns_path(node.network)):
        index = ifindex(device)
    with Map(get_pinned(cluster.layout.pins / node.name / maps.DEVICES.name), maps.DEVICES) as devices:
        found = devices.lookup(index)
    return found and found.role


def wait_for_role(cluster, node, device, role):
    block_until(lambda: role_of(cluster, node, device) == role, seconds=30)


def wait_for_removed_devices(cluster, node):
    """Wait until the node's cilia_devices lists only devices that exist."""
    with inside(netns_path(node.network)):
        present = {index for index, _ in if_nameindex()}
    with Map(get_pinned(cluster.layout.pins / node.name / maps.DEVICES.name), maps.DEVICES) as devices:
        block_until(lambda: present.issuperset(devices.keys()), seconds=30)


def new_machine(site, undo, name, ipv4, ipv6):
    """Return a machine without devices, on which the site's backend answers."""
    machine = Machine(name=name, ipv4=ipv4, ipv6=ipv6, network=site.cluster.layout.namespace(name))
    create_namespace(machine.network)
    undo.callback(delete_namespace, machine.network)
    site.backends.serve(machine)
    undo.callback(site.backends.stop, machine)
    return machine


def cable(undo, one, other, device, other_device="eth0"):
    run(one, f"link add {device} type veth peer name {other_device} netns {other.network}")
    undo.callback(run_anyway, one, f"link del {device}")


def add_container(site, undo):
    """Return a container on the bridge docker0 of node1."""
    made = new_machine(site, undo, "container", "172.17.0.2", "fd00:17::2")
    run(site.node, "link add docker0 type bridge")
    undo.callback(run_anyway, site.node, "link del docker0")
    cable(undo, site.node, made, "veth1")
    run(site.node, "link set veth1 master docker0 up")
    add_addresses(site.node, "docker0", "172.17.0.1/16", "fd00:17::1/64")
    add_addresses(made, "eth0", "172.17.0.2/16", "fd00:17::2/64")
    run(made, "route add default via 172.17.0.1", "route add default via fd00:17::1")
    wait_for_role(site.cluster, site.node, "docker0", DeviceRole.BRIDGE)
    return made


def tun_link(undo, one, other, device="tun0"):
    """Connect two machines with devices that have no Ethernet header, as a VPN does."""
    ends = []
    for machine in (one, other):
        with inside(netns_path(machine.network)):
            ends.append(os.open("/dev/net/tun", os.O_RDWR))
            undo.callback(os.close, ends[-1])
            fcntl.ioctl(ends[-1], TUNSETIFF, struct.pack("16sH", device.encode(), IFF_TUN | IFF_NO_PI))
    stop = Event()

    def copy():
        while not stop.is_set():
            for end in readable(ends, 0.05):
                with suppress(OSError):  # the other device is down
                    os.write(ends[end == ends[0]], os.read(end, 1 << 16))

    thread = Thread(target=copy)
    thread.start()
    undo.callback(thread.join)
    undo.callback(stop.set)
