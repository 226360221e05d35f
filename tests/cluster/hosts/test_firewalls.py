"""The host's firewall neither breaks Cilia's traffic nor loses control of its own."""

import socket
import subprocess
from contextlib import closing

import pytest

from cilia.abi.enums import DeviceRole
from cilia.cli.localcluster.mesh import routing_of
from laboratory.balancing.clients import REFUSED, ClientPath, Target, distinct_flow, outcome
from laboratory.balancing.manifests import TARGET_PORT
from laboratory.bgp.manifests import POD_NETWORKS, advertisement, cluster_config, peer_config
from laboratory.faults import firewalls
from laboratory.policies import Policies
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
from tests.cluster.hosts.layouts import add_addresses, cable, new_machine, run, wait_for_role
from tests.cluster.routing.test_masquerade import known_route

pytestmark = pytest.mark.cluster

BLOCK_PORT = f"""
table inet own {{
    chain forward {{ type filter hook forward priority 0; th dport {TARGET_PORT} reject; }}
}}
"""
NO_TCP_DATA = """
table inet own {
    chain forward { type filter hook forward priority 0; tcp flags & psh == psh drop; }
}
"""
FROM_ENTITIES = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec: {endpointSelector: {matchLabels: {app: web}}, ingress: [{fromEntities: [%s]}]}
"""


def to_world(site):
    site.backends.serve(site.world)
    return ways_to(site.client, *site.world.addresses)


def restart_agents(site, undo, **settings):
    for node in site.cluster.state.nodes:
        site.cluster.restart(f"agent/{node.name}", settings=settings)
        undo.callback(site.cluster.restart, f"agent/{node.name}")


@pytest.mark.parametrize("rules", ["KUBE_PROXY", "DOCKER", "UFW"])
def test_all_traffic_passes_default_host_firewall_rules(site, firewall, rules):
    firewall(getattr(firewalls, rules))
    assert failures(usual_ways(site)) == {}
    assert ailment(site) == ""
    rows = connectivity_test(site)
    assert failed(rows) == []
    assert {row["via"] for row in rows} == {"", "ClusterIP", "NodePort on node1", "NodePort on node2"}


def test_connectivity_test_detects_firewall_that_passes_handshakes_but_drops_data(site, firewall, undo):
    restart_agents(site, undo, **{"host-routing": "stack"})
    firewall(NO_TCP_DATA)
    rows = [row for row in connectivity_test(site) if row["step"] == "without policy"]
    assert {row["address"] for row in failed(rows)} >= {*site.world.addresses}
    assert not [row for row in failed(rows) if "ICMP" in row["service"]]


def test_fragments_from_larger_mtu_device_pass_kube_proxy_firewall_rule(site, firewall, undo):
    firewall(firewalls.KUBE_PROXY)
    client = new_machine(site, undo, "neighbour", "192.0.2.1", "")
    cable(undo, site.node, client, "eth1")
    for machine, device, address in ((client, "eth0", client.ipv4), (site.node, "eth1", "192.0.2.2")):
        run(machine, f"link set {device} mtu 3000")
        add_addresses(machine, device, f"{address}/24")
    wait_for_role(site.cluster, site.node, "eth1", DeviceRole.UPLINK)
    (port,) = {each.node_port for each in site.expose(selector={"name": "web2"}).ports if each.name == "udp"}
    assert failures([ClientPath(client, Target("192.0.2.2", port, "udp"))]) == {}


def test_host_stack_routing_passes_both_directions_through_netfilter(site, firewall, undo):
    firewall(firewalls.KUBE_PROXY)
    restart_agents(site, undo, **{"host-routing": "stack"})
    assert failures(usual_ways(site)) == {}
    firewall(BLOCK_PORT)
    assert {outcome(*way) for way in to_world(site)} == {REFUSED}


def test_host_masquerade_rules_apply_when_cilia_masquerading_is_off(site, firewall, undo):
    own = 'table inet nat { chain out { type nat hook postrouting priority srcnat; oifname "eth0" masquerade; }; }\n'
    firewall(firewalls.KUBE_PROXY + own)
    restart_agents(site, undo, masquerade="false")
    assert sources(to_world(site)) == set(site.node.addresses)


def test_host_port_forwarding_rule_reaches_pod(site, firewall):
    """The portmap plugin makes such rules, and the replies have to pass them too."""
    pod = site.web[0]
    forward = f"""table inet portmap {{ chain in {{ type nat hook prerouting priority dstnat;
        meta l4proto {{ tcp, udp }} th dport 81 dnat ip to {pod.ipv4}:{TARGET_PORT}
        meta l4proto {{ tcp, udp }} th dport 81 dnat ip6 to [{pod.ipv6}]:{TARGET_PORT}
    }}; }}\n"""
    firewall(firewalls.KUBE_PROXY + forward)
    ways = [ClientPath(site.world, Target(each, 81, kind)) for each in site.node.addresses for kind in ("tcp", "udp")]
    assert sources(ways) == set(site.world.addresses)


@pytest.mark.parametrize("backend", [0, 1], ids=["local", "remote"])
def test_client_masqueraded_by_host_has_world_identity(site, firewall, undo, backend):
    pod, policies = site.web[backend], Policies(site.cluster)
    if backend and routing_of(site.cluster) != "overlay":
        pytest.skip("without a tunnel, the other node sees only the source address")
    forward = f"""table inet own {{ chain in {{ type nat hook prerouting priority dstnat;
        meta l4proto {{ tcp, udp }} th dport 82 dnat ip to {pod.ipv4}:{TARGET_PORT}
        meta l4proto {{ tcp, udp }} th dport 82 dnat ip6 to [{pod.ipv6}]:{TARGET_PORT}
    }}; chain out {{ type nat hook postrouting priority srcnat; ct status dnat masquerade; }}; }}\n"""
    firewall(firewalls.KUBE_PROXY + forward)
    undo.callback(policies.delete_all)
    ways = [ClientPath(site.world, Target(each, 82, kind)) for each in site.node.addresses for kind in ("tcp", "udp")]
    assert failures(ways, datagram_bytes=1000) == {}
    policies.apply(FROM_ENTITIES % "world")
    assert failures(ways, datagram_bytes=1000) == {}
    policies.apply(FROM_ENTITIES % "host, remote-node")
    assert len(failures(ways, seconds=0.5, datagram_bytes=1000)) == len(ways)
    assert failures(ways_to(site.node, *pod.addresses)) == {}


def test_host_firewall_rules_still_protect_link_local_addresses(site, firewall, undo):
    server = new_machine(site, undo, "neighbour", "169.254.77.2", "")
    cable(undo, site.node, server, "eth1")
    add_addresses(server, "eth0", "169.254.77.2/24")
    add_addresses(site.node, "eth1", "169.254.77.1/24")
    wait_for_role(site.cluster, site.node, "eth1", DeviceRole.UPLINK)
    firewall(firewalls.KUBE_PROXY)
    ways = ways_to(site.client, server.ipv4)
    assert sources(ways) == {"169.254.77.1"}
    firewall(BLOCK_PORT)
    assert {outcome(*way) for way in ways} == {REFUSED}


def test_host_ipsec_policy_applies_to_pod_traffic(site, firewall, undo):
    firewall(firewalls.KUBE_PROXY)
    _, blocked, *others = to_world(site)  # UDP, because a cut TCP flow would block the server
    # Without a neighbour entry, packets take the stack and are blocked before the agent reacts.
    block_until(lambda: not failures([blocked, *others], seconds=1))
    policy = ["ip", "-n", site.node.network, "xfrm", "policy"]
    block = ["add", "dst", site.world.ipv4, "dir", "fwd", "action", "block"]
    if subprocess.run([*policy, *block], capture_output=True, check=False).returncode:
        pytest.skip("the kernel has no IPsec policies")
    undo.callback(subprocess.run, [*policy, "flush"], check=True)
    block_until(lambda: failures([blocked], seconds=1))
    # The stack answers the first large IPv6 reply with "packet too big", so that reply is lost.
    block_until(lambda: not failures(others, seconds=1))
    subprocess.run([*policy, "flush"], check=True)
    firewall(firewalls.USUAL)
    block_until(lambda: not failures([blocked], seconds=1))


def test_ipsec_policy_that_is_added_while_the_agent_is_down_applies_to_open_and_new_flows(site, firewall, undo):
    firewall(firewalls.KUBE_PROXY)
    _, blocked, *_ = to_world(site)
    block_until(lambda: not failures([blocked], seconds=1))  # so that the neighbour is known
    flow = undo.enter_context(closing(distinct_flow(blocked, seconds=1)))
    flow.ask()
    site.cluster.kill("agent/node1")
    undo.callback(site.cluster.restart, "agent/node1")
    heard = site.backends.heard(site.world)
    run(site.node, f"xfrm policy add dst {site.world.ipv4} dir out action block")
    undo.callback(run, site.node, "xfrm policy flush")
    with pytest.raises(TimeoutError):
        flow.ask()
    assert failures([blocked], seconds=1)
    assert site.backends.heard(site.world) == heard


def test_forward_chain_decides_connections_from_outside_to_a_pod_that_the_overlay_does_not_advertise(
    site, firewall, undo
):
    if routing_of(site.cluster) != "overlay":
        pytest.skip("native routing asks the network to route to pods")
    pod = site.web[0]
    undo.enter_context(known_route(site.cluster, pod, site.node))
    ways, heard = ways_to(site.world, *pod.addresses), site.backends.heard(pod)
    assert len(failures(ways, seconds=0.3)) == len(ways)
    assert site.backends.heard(pod) == heard
    site.services.store(cluster_config(), peer_config(), advertisement(POD_NETWORKS))
    wait_until_working(ways)
    site.services.delete_all()
    block_until(lambda: failures(ways[:1], seconds=0.3))
    firewall(firewalls.KUBE_PROXY)
    assert failures(ways, datagram_bytes=1200) == {}


@pytest.mark.parametrize("backend", ["web1", "web2"])
def test_a_container_on_the_hosts_bridge_reaches_services(site, container, backend):
    targets = site.targets(site.expose(selector={"name": backend}), Kind.NODE_PORT, Kind.LOAD_BALANCER)
    assert failures([ClientPath(container, target) for target in targets], datagram_bytes=1200) == {}


def test_host_firewall_rules_still_apply_to_non_cilia_containers(site, container, firewall):
    site.backends.serve(site.world)
    assert sources(ways_to(container, site.world.ipv4)) == {site.node.ipv4}
    ways = ways_to(site.client, *container.addresses)
    assert len(failures(ways, seconds=0.3)) == len(ways)
    firewall(firewalls.KUBE_PROXY)
    assert sources(ways) == set(site.client.addresses)


def test_packet_to_unused_port_of_a_service_address_does_not_leave_the_node(site, container, undo):
    row = site.expose()
    addresses = row.cluster_ips + row.balancer_ips
    server = new_machine(site, undo, "neighbour", "192.0.2.1", "2001:db8:2::1")
    cable(undo, site.node, server, "eth1")
    add_addresses(server, "eth0", "192.0.2.1/24", "2001:db8:2::1/64", *addresses)
    add_addresses(site.node, "eth1", "192.0.2.2/24", "2001:db8:2::2/64")
    run(site.node, *(f"route add {each} via {server.addresses[':' in each]}" for each in addresses))
    wait_for_role(site.cluster, site.node, "eth1", DeviceRole.UPLINK)
    ways = ways_to(site.client, *addresses) + ways_to(site.node, *row.cluster_ips)
    unanswered = ways + ways_to(container, *addresses)  # the server has no route back to it
    assert len(failures(unanswered, seconds=0.3)) == len(unanswered)
    assert site.backends.heard(server) == 0
    site.services.delete_all()
    assert failures(ways) == {}


def test_first_packet_to_closed_udp_port_gets_port_unreachable(site):
    for server in (*site.web, site.world, site.cluster.host("node2")):
        for address in server.addresses:
            with closing(site.client.open_socket(socket.SOCK_DGRAM, to=address)) as opened:
                opened.settimeout(5)
                opened.connect((address, 9))
                opened.send(b"?")
                with pytest.raises(ConnectionRefusedError):
                    opened.recv(1)


def test_a_reply_to_a_deleted_pod_does_not_suppress_the_nodes_icmp_errors(site):
    """Forwarding the reply would cause an ICMP redirect, which shares their rate limit."""
    pod, node2 = site.add_backend("node2", "gone", "gone"), site.cluster.host("node2")
    with site.node.open_socket(socket.SOCK_DGRAM, to=node2.ipv4) as server:
        server.settimeout(5)
        server.bind((site.node.ipv4, 0))
        with pod.open_socket(socket.SOCK_DGRAM, to=site.node.ipv4) as client:
            client.sendto(b"?", server.getsockname())
        _, sender = server.recvfrom(1)
        site.remove(pod)
        server.sendto(b"!", sender)
        server.connect((node2.ipv4, 9))
        server.send(b"?")
        with pytest.raises(ConnectionRefusedError):
            server.recv(1)
