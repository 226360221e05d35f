"""Pods use the devices, routes and addresses that the host has at the moment."""

import errno
import socket
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from cilia.abi.enums import DeviceRole
from cilia.cli.localcluster.external_host import add_default_routes
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import ip
from cilia.cli.localcluster.underlay import plug_device
from cilia.runtime.net.netns import inside
from laboratory.balancing.clients import ClientPath, distinct_flow
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind
from tests.cluster.hosts.checks import (
    ailment,
    connectivity_test,
    failed,
    failures,
    sources,
    usual_ways,
    wait_until_working,
    ways_to,
)
from tests.cluster.hosts.layouts import (
    add_addresses,
    cable,
    new_machine,
    run,
    run_anyway,
    tun_link,
    wait_for_role,
)

pytestmark = pytest.mark.cluster

PUBLIC = ("192.0.2.10", "2001:db8:2::10")
GATEWAYS = ("192.0.2.1", "2001:db8:2::1")
BEYOND = ("100.64.0.7", "2001:db8:64::7")


def second_uplink(site, undo, device):
    """Give node1 the PUBLIC addresses on a device; return the machine behind it. That machine has
    the GATEWAYS and sends from BEYOND, and has no route to pods or to the node's other addresses.
    """
    machine = new_machine(site, undo, "provider", *BEYOND)
    if device == "tun0":
        tun_link(undo, site.node, machine)
    else:
        cable(undo, site.node, machine, device, device)
    add_addresses(machine, device, f"{GATEWAYS[0]}/24", f"{GATEWAYS[1]}/64", *BEYOND)
    run(machine, *(f"route replace {a} dev {device} src {b}" for a, b in zip(PUBLIC, BEYOND, strict=True)))
    add_addresses(site.node, device, f"{PUBLIC[0]}/24", f"{PUBLIC[1]}/64")
    wait_for_role(site.cluster, site.node, device, DeviceRole.UPLINK)
    return machine


def route_by_second_uplink(site, undo):
    undo.callback(run_anyway, site.node, *(f"route replace default via {a}" for a in site.cluster.layout.hub_addresses))
    run(site.node, *(f"route replace default via {gateway}" for gateway in GATEWAYS))


def node_ports(site, client):
    """Return the ways to NodePorts at the PUBLIC addresses, with a local and a remote backend."""
    rows = [site.expose(name, selector={"name": name}) for name in ("web1", "web2")]
    targets = [target for row in rows for target in site.targets(row, Kind.NODE_PORT)]
    return [ClientPath(client, target._replace(address=PUBLIC[target.is_ipv6])) for target in targets]


def sysctl(machine, name, value=None):
    with inside(netns_path(machine.network)):
        file = Path("/proc/sys/net", name)
        return file.read_text().strip() if value is None else file.write_text(value)


def mtu_of(machine, device="eth0"):
    shown = subprocess.check_output(["ip", "-n", machine.network, "link", "show", device], text=True).split()
    return int(shown[shown.index("mtu") + 1])


@pytest.mark.parametrize("device", ["eth1", "tun0"])
def test_a_second_uplink_masquerades_with_its_own_address_and_serves_node_ports(site, undo, device):
    provider = second_uplink(site, undo, device)
    route_by_second_uplink(site, undo)
    assert sources(ways_to(site.client, *BEYOND, *GATEWAYS)) == set(PUBLIC)
    assert sources(ways_to(site.node, *BEYOND)) == set(PUBLIC)
    assert failures(node_ports(site, provider) + ways_to(site.client, *site.web[1].addresses)) == {}
    assert failed(connectivity_test(site, "--node=node1", world=provider)) == []
    assert ailment(site) == ""


def test_node_port_replies_obey_source_based_routing_rules(site, undo):
    provider = second_uplink(site, undo, "eth1")
    for family, address, gateway in zip(("-4", "-6"), PUBLIC, GATEWAYS, strict=True):
        options = f"{family} -n {site.node.network}"
        ip(options, [f"route add default via {gateway} table 100", f"rule add from {address} lookup 100"])
        undo.callback(ip, options, [f"rule del from {address}"])
    assert failures(node_ports(site, provider)) == {}


def test_masquerading_obeys_policy_routing_and_route_source_address(site, undo):
    second_uplink(site, undo, "eth1")
    run(site.node, "addr add 192.0.2.11/24 dev eth1", f"route add default via {GATEWAYS[0]} src 192.0.2.11 table 100")
    run(site.node, f"rule add from {site.client.ipv4} to {BEYOND[0]} lookup 100")
    undo.callback(run, site.node, f"rule del from {site.client.ipv4}")
    assert sources(ways_to(site.client, BEYOND[0])) == {"192.0.2.11"}


def test_a_udp_flow_gets_the_new_source_address_when_its_route_changes(site, undo):
    second_uplink(site, undo, "eth1")
    run(site.node, "addr add 192.0.2.11/24 dev eth1", f"route add {BEYOND[0]} via {GATEWAYS[0]}")
    tcp, udp = (undo.enter_context(closing(distinct_flow(way))) for way in ways_to(site.client, BEYOND[0]))
    assert tcp.ask().source == udp.ask().source == PUBLIC[0]
    run(site.node, f"route replace {BEYOND[0]} via {GATEWAYS[0]} src 192.0.2.11")
    block_until(lambda: udp.ask().source == "192.0.2.11")
    assert tcp.ask().source == PUBLIC[0]


def test_packet_crossing_stacked_network_devices_is_masqueraded_only_once(site, undo):
    provider = second_uplink(site, undo, "eth1")
    run(site.node, "link add top0 link eth1 type macvlan")
    add_addresses(site.node, "top0", "192.0.2.12/32")
    run(site.node, f"route add {provider.ipv4} via {GATEWAYS[0]} dev top0 onlink")
    sysctl(site.node, "ipv4/conf/eth1/arp_ignore", "1")
    wait_for_role(site.cluster, site.node, "top0", DeviceRole.UPLINK)
    assert sources(ways_to(site.client, provider.ipv4)) == {"192.0.2.12"}


def test_pod_gets_icmp_errors_for_route_mtu_and_unreachable_neighbour(site, undo):
    provider = second_uplink(site, undo, "eth1")
    run(site.node, *(f"route add {a} via {b} mtu 1300" for a, b in zip(BEYOND, GATEWAYS, strict=True)))
    assert failures([way for way in ways_to(site.client, *provider.addresses) if way.target.protocol == "tcp"]) == {}
    with closing(site.client.open_socket(socket.SOCK_STREAM, to="192.0.2.99")) as opened:
        opened.settimeout(15)
        assert opened.connect_ex(("192.0.2.99", 80)) == errno.EHOSTUNREACH


def test_pod_source_ip_never_leaks_through_undetected_device(site, undo):
    provider = new_machine(site, undo, "provider", GATEWAYS[0], "")
    site.cluster.freeze("agent/node1")
    undo.callback(site.cluster.thaw, "agent/node1")
    cable(undo, site.node, provider, "eth1")
    add_addresses(provider, "eth0", f"{GATEWAYS[0]}/24")
    add_addresses(site.node, "eth1", f"{PUBLIC[0]}/24")
    run(provider, f"route add default via {PUBLIC[0]}")
    ways = ways_to(site.client, provider.ipv4)
    assert len(failures(ways, seconds=0.3)) == len(ways)
    assert site.backends.heard(provider) == 0
    site.cluster.thaw("agent/node1")
    wait_for_role(site.cluster, site.node, "eth1", DeviceRole.UPLINK)
    assert sources(ways) == {PUBLIC[0]}


def test_connectivity_recovers_after_uplink_is_recreated(site):
    ways, layout, node = usual_ways(site), site.cluster.layout, site.cluster.state.nodes[0]
    with closing(distinct_flow(ways_to(site.client, site.world.ipv4)[0], seconds=30)) as established:
        established.ask()
        run(site.node, "link del eth0")
        try:
            block_until(lambda: "no device has the node's address" in ailment(site))
        finally:
            plug_device(layout, node)
            add_default_routes(layout, node)
        for machine in (site.cluster.layout.hub, site.cluster.host("node2").network):
            ip(f"-n {machine}", ["neigh flush all"])  # the device has a new MAC address
        wait_until_working(ways)
        assert established.ask().source == site.node.ipv4
    block_until(lambda: not ailment(site))
    assert failed(connectivity_test(site)) == []


@pytest.mark.parametrize(
    "damage", ["link del cilia_vxlan", "link del cilia_host", "link set cilia_host down", "addr flush cilia_host"]
)
def test_agent_restores_cilia_network_devices_after_external_change(site, damage):
    if damage.split()[2] not in subprocess.check_output(["ip", "-n", site.node.network, "link"], text=True):
        pytest.skip("native routing has no tunnel")
    ways = usual_ways(site)
    run(site.node, damage)
    wait_until_working(ways)
    block_until(lambda: not ailment(site))
    assert failed(connectivity_test(site)) == []


def test_new_pods_get_the_uplinks_new_mtu_and_old_pods_keep_working(site, undo):
    before = mtu_of(site.client)
    undo.callback(lambda: block_until(lambda: mtu_of(site.node, "cilia_host") == before))
    undo.callback(run, site.node, "link set eth0 mtu 1500")
    run(site.node, "link set eth0 mtu 1400")
    block_until(lambda: mtu_of(site.node, "cilia_host") == before - 100)
    block_until(lambda: not ailment(site))
    late = site.add_backend("node1", "late", "late")
    assert mtu_of(late) == before - 100
    assert failures([way for way in ways_to(site.client, *late.addresses) if way.target.protocol == "tcp"]) == {}


def test_agent_reenables_ip_forwarding_without_disabling_router_advertisements(site):
    assert sysctl(site.node, "ipv6/conf/eth0/accept_ra") == sysctl(site.node, "ipv6/conf/default/accept_ra") == "2"
    site.backends.serve(site.world)
    for name in ("ipv4/ip_forward", "ipv6/conf/all/forwarding"):
        sysctl(site.node, name, "0")
    wait_until_working(ways_to(site.client, *site.world.addresses))
