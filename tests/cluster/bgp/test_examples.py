"""The manual's example and the network objects of examples/migration, with real traffic.

Only addresses are replaced, by those of the test cluster.
"""

import subprocess
from ipaddress import ip_network

import pytest

from cilia.cli.localcluster import processes
from cilia.contracts.services import SERVICES
from laboratory.balancing.clients import Target, ask
from laboratory.balancing.manifests import TARGET_PORT, address_pool, service
from laboratory.balancing.segment import Segment
from laboratory.wait import block_until
from tests.cluster.bgp.network import NODES
from tools.tree import ROOT

pytestmark = pytest.mark.cluster
ALTERS_CLUSTER = True
ADDRESSES = {
    "192.0.2.1,": "172.31.0.1,",
    "2001:db8::1": "fd00:31::1",
    "192.0.2.": "172.31.2.",
    "198.51.100.": "203.0.113.",
    "2001:db8:100:": "2001:db8:80:",
    "${PUBLIC_NETWORK}": "203.0.113.0/24",
    "${SITE_ASN}": "65000",
}
HOST_DAEMON = """
router id 192.0.2.99;
protocol device { }
protocol bgp { local port 1790 as 65020; neighbor 127.0.0.1 as 65020; passive; ipv4 { import all; }; }
"""


def example(name):
    return (ROOT / "examples/migration" / name / "network.yaml").read_text()


def expose(network, text, family="IPv4"):
    for theirs, ours in ADDRESSES.items():
        text = text.replace(theirs, ours)
    network.apply(text)
    probe = service("probe", ipFamilyPolicy=None, ipFamilies=[family])
    probe["metadata"]["labels"] = {"example.com/exposed": "true"}
    network.apply(probe)
    return network.site.services.read(SERVICES)["shop/probe"].balancer_ips[0]


def check(network, address, nodes=NODES):
    network.wait_for([address], nodes)
    assert network.backends(address) == {"web1", "web2", "web3"}


def test_bgp_example_from_manual_makes_service_reachable(network):
    network.router.configure("remote-as external", peers=network.fabric.ipv4)
    network.apply(address_pool())
    check(network, expose(network, (ROOT / "docs/guides/bgp.md").read_text().split("```")[1].removeprefix("yaml")))


@pytest.mark.parametrize("name", ["argo-l2", "flux-l2"])
def test_l2_announcement_example_makes_service_reachable(network, name):
    segment, address = Segment(network.site, networks=()), expose(network, example(name))
    # A node that gets the Service first can hold the address briefly. A move resets connections.
    block_until(lambda: segment.arping(address) == segment.ranking(address)[:1])
    assert network.backends(address) == {"web1", "web2", "web3"}


@pytest.mark.parametrize(("name", "family"), [("flux-bgp", "IPv4"), ("ipv6-bgp", "IPv6")])
def test_ebgp_example_makes_service_reachable(network, name, family):
    network.router.configure("remote-as 65010", asn=65000, peers=getattr(network.fabric, family.lower()))
    check(network, expose(network, example(name), family))


def test_bgp_password_example_advertises_from_control_plane_nodes_only(network):
    network.write_password("node2", "secret", name="firewall-password")
    network.cluster.restart("agent/node2", settings={"labels": "node-role.kubernetes.io/control-plane="})
    network.router.configure("remote-as 65010", "password secret", asn=65000, peers=network.fabric.ipv4)
    check(network, expose(network, example("kustomize-gateway")), ["node2"])


def test_two_bgp_instances_work_beside_host_routing_daemon(network):
    layout = network.cluster.layout
    config, control = layout.directory / "host.conf", str(layout.directory / "host.ctl")
    config.write_text(HOST_DAEMON)
    daemon = processes.start(
        layout, "host", layout.namespace("node1"), ("bird", "-f", "-c", str(config), "-s", control)
    )
    try:
        network.router.configure("remote-as 65000", asn=65000, peers=network.fabric.ipv4)
        check(network, address := expose(network, example("multi-pool")))
        command = ["birdc", "-s", control, "show", "route", f"{address}/32", "all"]
        next_hop = f"BGP.next_hop: {network.fabric.ipv4[0]}"
        block_until(lambda: next_hop in subprocess.run(command, capture_output=True, text=True, check=False).stdout)
        network.apply((ROOT / "examples/migration/multi-pool/mailer.yaml").read_text().partition("---")[0])
        block_until(lambda: "outbound" in network.cilia("ipam", "list").stdout)
        mailer = network.cluster.pod("node2", "mail", "mailer", {"ipam.cilium.io/ipv4-pool": "outbound"})
        network.wait_for([str(ip_network(f"{mailer.ipv4}/28", strict=False))], ["node2"])
        network.site.backends.serve(mailer)
        assert ask(network.site.world, Target(mailer.ipv4, TARGET_PORT)).backend == "mail/mailer"
    finally:
        processes.terminate([daemon])
