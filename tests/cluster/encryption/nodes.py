"""Reads the WireGuard state of a test cluster's nodes, and reboots them."""

import json
import shutil
import subprocess
from contextlib import contextmanager

from cilia.cli.localcluster.external_host import add_default_routes
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import delete_namespace, ip
from cilia.cli.localcluster.underlay import plug_node
from cilia.contracts.encryption import DEVICES
from cilia.runtime.net.netns import inside
from laboratory.encryption import encrypt
from laboratory.faults.firewalls import USUAL, set_firewall
from laboratory.wait import block_until
from services.agent.features.wireguard.kernel import KernelDriver
from services.agent.features.wireguard.userspace import UserspaceDriver
from tests.cluster.agent.test_node_life import date_back

NODES = ("node1", "node2", "node3")


def show(machine, *words):
    """Return the JSON output of ``ip`` in a pod or a host."""
    return json.loads(subprocess.check_output(["ip", "-n", machine.network, "-j", *words]))


def mtu_of(pod):
    return show(pod, "link", "show", "eth0")[0]["mtu"]


def control_socket(cluster, node):
    """Return the socket of a node's wireguard-go; None if the node uses the kernel's WireGuard."""
    return next(cluster.layout.node_state(node).rglob("cilia_wg?.sock"), None)


def devices_of(cluster, node):
    """Return a node's WireGuard devices by name, without asking its agent."""
    control = control_socket(cluster, node)
    driver = UserspaceDriver("", control.parent) if control else KernelDriver()
    with inside(netns_path(cluster.layout.namespace(node))):
        return {name: device for name in DEVICES if (device := driver.read(name))}


def device_of(cluster, node):
    (only,) = devices_of(cluster, node).values()
    return only


def public_keys(*clusters):
    return {device_of(cluster, node.name).public_key for cluster in clusters for node in cluster.state.nodes}


def are_peers(*clusters):
    """Return True if each node has one device, whose peers are exactly the other nodes."""
    try:
        found = {node.ipv4: device_of(cluster, node.name) for cluster in clusters for node in cluster.state.nodes}
    except (OSError, ValueError):  # a device is being created or deleted
        return False
    return all(
        {key: peer.address for key, peer in device.peers.items() if peer.address in peer.allowed}
        == {other.public_key: address for address, other in found.items() if other is not device}
        and len(device.peers) == len(found) - 1
        for device in found.values()
    )


def status_of(cluster):
    """Return the result of ``cilia encrypt status``. It asks only node1 for its devices."""
    return json.loads(encrypt(cluster, "status", "node1", "-o", "json"))


def stragglers_of(cluster):
    """Return the reason of each node or cluster that the current step waits for."""
    return {each["name"]: each["reason"] for each in status_of(cluster)["stragglers"]}


def wait_until_settled(*clusters):
    block_until(lambda: all(status_of(cluster)["settled"] for cluster in clusters), seconds=120)


@contextmanager
def frozen(cluster, process):
    cluster.freeze(process)
    try:
        yield
    finally:
        cluster.thaw(process)


@contextmanager
def stopped(cluster, process):
    cluster.kill(process)
    try:
        yield
    finally:
        cluster.start(process)


@contextmanager
def reconfigured(cluster, node, settings):
    cluster.restart(f"agent/{node}", settings=settings)
    try:
        yield
    finally:
        cluster.restart(f"agent/{node}")


@contextmanager
def dropping_input(cluster, node, match):
    """Drop the packets that an nft match selects in a node's input chain."""
    table = f"table inet closed {{\nchain input {{ type filter hook input priority 0; {match} drop; }}\n}}\n"
    set_firewall(cluster.layout.namespace(node), USUAL + table)
    try:
        yield
    finally:
        set_firewall(cluster.layout.namespace(node), USUAL)


def reboot(cluster, node, *, wait=True):
    """Replace a node's network namespace and pins. It keeps its addresses and state directory."""
    layout, host = cluster.layout, cluster.host(node)
    record = next(each for each in cluster.state.nodes if each.name == node)
    running = [name for name, process in cluster.state.processes.items() if process.namespace == host.network]
    mac = show(host, "link", "show", "eth0")[0]["address"]
    for name in running:
        cluster.kill(name)
    ip(f"-n {host.network}", [f"link del {name}" for name in ("eth0", *devices_of(cluster, node))])
    for pod in [each for each in cluster.pods if each.node == node]:
        delete_namespace(pod.network)
        cluster.pods.remove(pod)
    delete_namespace(host.network)
    shutil.rmtree(layout.pins / node)
    date_back(layout.node_state(node))
    plug_node(layout, record)
    ip(f"-n {host.network}", [f"link set eth0 address {mac}"])
    add_default_routes(layout, record)
    set_firewall(host.network, USUAL)
    for name in running:
        cluster.start(name, wait=wait)


def print_logs(*clusters):
    """Print the latest log lines of ipam and the agents, which pytest shows for a failed test."""
    for cluster in clusters:
        for name in ("service/ipam-1", *(f"agent/{node.name}" for node in cluster.state.nodes)):
            print(f"{cluster.layout.name} {name}:", *cluster.layout.log(name).read_text().splitlines()[-8:], sep="\n")


def set_underlay_mtu(cluster, mtu):
    for node in NODES:
        ip(f"-n {cluster.layout.hub}", [f"link set to-{node} mtu {mtu}"])
        ip(f"-n {cluster.layout.namespace(node)}", [f"link set eth0 mtu {mtu}"])


def wait_for_devices(cluster, pod_mtu):
    devices = [(cluster.host(node), name) for node in NODES for name in devices_of(cluster, node)]
    block_until(lambda: all(show(host, "link", "show", name)[0]["mtu"] == pod_mtu + 50 for host, name in devices))
