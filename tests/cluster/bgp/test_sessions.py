"""Tests the supported kinds of BGP session, and how a session that is down is reported."""

import gzip
import json
from contextlib import closing

import pytest

from cilia.cli.localcluster import external_host, processes
from laboratory.bgp.manifests import (
    ALL_SERVICES,
    NODE_ASN,
    advertisement,
    cilium_object,
    cluster_config,
    peer,
    peer_config,
)
from laboratory.bgp.router import Router
from laboratory.wait import block_until
from tests.cluster.bgp.network import NODES

pytestmark = pytest.mark.cluster
PASSWORD = r"p#ss;w}or\d$'"


def test_bgp_session_is_established_only_with_correct_password(network, tmp_path):
    network.write_password("node1", PASSWORD)
    network.write_password("node2", "wrong")
    network.connect(f"password {PASSWORD}", authSecretRef="tor")
    addresses = network.site.expose().balancer_ips
    network.wait_for(addresses, ["node1"])
    _, wrong, missing = network.show("bgp", "peers")
    assert wrong["state"] != "established"
    assert (missing["state"], missing["error"][:33]) == ("unconfigured", "authSecretRef tor: failed to read")
    for node in NODES:
        network.write_password(node, PASSWORD)
    network.wait_for(addresses)

    network.cilia("sysdump", "--file", str(tmp_path / "dump.tar.gz"))
    assert b"p#ss" not in gzip.decompress((tmp_path / "dump.tar.gz").read_bytes())


def test_ipv6_ibgp_session_to_discovered_gateway_uses_per_node_config_override(network):
    network.router.configure("remote-as internal", asn=NODE_ASN, peers=network.fabric.ipv6)
    discovery = {"mode": "DefaultGateway", "defaultGateway": {"addressFamily": "ipv6"}}
    own = {"name": "main", "routerID": "192.0.2.77", "localPort": 179}
    network.apply(
        cluster_config(peer(name='a "name"; }', peerAddress=None, peerASN=NODE_ASN, autoDiscovery=discovery)),
        peer_config(),
        advertisement(ALL_SERVICES | {"attributes": {"localPreference": 250}}),
        cilium_object("BGPNodeConfigOverride", "node2", {"bgpInstances": [own]}),
    )
    addresses = network.site.expose().balancer_ips
    network.wait_for(addresses)
    for address in addresses:
        assert {path["locPrf"] for path in network.router.paths(address).values()} == {250}
        assert len(network.backends(address)) == 3
    assert network.router.neighbours()[network.fabric.ipv6[1]]["remoteRouterId"] == "192.0.2.77"
    assert {each["local_preference"] for each in network.show("bgp", "routes")} == {250}


def test_multihop_bfd_session_works_beside_direct_peer_on_selected_nodes(network):
    network.connect()
    addresses = network.site.expose().balancer_ips
    with closing(Router(network.cluster.layout.external_host)) as far:
        source = f"update-source {external_host.ADDRESS}"
        far.configure(
            "remote-as external", "ebgp-multihop 2", source, "bfd profile multihop", peers=network.fabric.ipv4
        )
        far_peer = peer(name="far", peerAddress=str(external_host.ADDRESS), peerASN=0, peerConfigRef={"name": "far"})
        far_config = peer_config(ebgpMultihop=2, bfd="5x500ms")
        far_config["metadata"]["name"] = "far"
        selector = {"matchLabels": {"kubernetes.io/hostname": "node1"}}
        network.apply(cluster_config(peer(), far_peer, nodeSelector=selector), far_config)
        network.wait_for(addresses, ["node1"])
        for address, next_hop in zip(addresses, network.site.node.addresses, strict=True):
            (path,) = block_until(lambda at=address: far.paths(at)).values()
            assert path["nexthops"][0]["ip"] == next_hop
        block_until(lambda: network.show("bgp", "peers", "--peer", "far")[0]["bfd"] == "up")


def test_stopped_bgp_speaker_is_reported_and_resyncs_after_restart(network):
    network.connect()
    network.wait_for(network.site.expose().balancer_ips)
    processes.terminate([network.fabric.speakers["node1"]])
    try:
        network.apply(advertisement(ALL_SERVICES | {"attributes": {"communities": {"standard": ["1:1"]}}}))
        addresses = network.site.expose("other").balancer_ips
        network.wait_for(addresses, NODES[1:])
        assert "not running" in network.show("bgp", "peers")[0]["error"]
        assert "the BGP session with router is not established" in json.dumps(network.show("status"))
    finally:
        network.fabric.start_speaker("node1")
    network.wait_for(addresses)


def test_frozen_bgp_speaker_applies_changes_after_resuming(network):
    network.connect()
    addresses = network.site.expose().balancer_ips
    network.wait_for(addresses)
    processes.freeze(network.fabric.speakers["node1"])
    try:
        network.apply(advertisement(ALL_SERVICES | {"attributes": {"communities": {"standard": ["1:2"]}}}))
        block_until(lambda: "(1, 2)" in (network.fabric.directory("node1") / "bird.conf").read_text())
        assert "does not respond" in network.show("bgp", "peers")[0]["error"]
    finally:
        processes.thaw(network.fabric.speakers["node1"])
    block_until(lambda: "community" in network.router.paths(addresses[0]).get(network.fabric.ipv4[0], ()))
