"""Tests a cluster whose NATS permissions come from a release without BGP."""

import re

import pytest

from laboratory.bgp.manifests import cluster_config
from laboratory.wait import block_until

pytestmark = pytest.mark.cluster
ALTERS_CLUSTER = True


def test_outdated_nats_permissions_block_bgp_until_updated_but_not_services(network):
    cluster = network.cluster
    config = cluster.layout.credentials / "nats/nats.conf"
    config.write_text(re.sub(r"\.(announcements|conditions)\b", ".unknown", config.read_text()))
    restarted = ("nats", "service/loadbalancer-1", "agent/node1", "agent/node2", "agent/node3")
    for name in restarted:
        cluster.kill(name)
    for name in restarted:
        cluster.start(name)
    addresses = network.site.expose().balancer_ips
    block_until(lambda: not any(cluster.problems().values()))
    assert "cilia pki init" in network.apply(cluster_config()).warnings[0]
    status = str(network.show("status"))
    assert "cilia pki init" in status
    assert "there is no CiliumBGPPeerConfig tor" in status
    network.connect()
    network.cilia("pki", "init")
    cluster.take_credentials(restart_etcd=False)
    network.wait_for(addresses)
