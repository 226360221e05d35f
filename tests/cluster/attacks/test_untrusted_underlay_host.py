"""Tests that an untrusted machine on the underlay cannot get the host identity by spoofing."""

import socket

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.faults.untrusted_host import stranger_on
from laboratory.policies import Policies
from laboratory.pool import Configuration, in_both_modes
from tests.cluster.attacks.datagrams import HOST_ONLY, PORT, datagram, only_honest

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(Configuration(nodes=2))


async def test_underlay_host_spoofing_node_address_cannot_reach_pods(cluster: LocalCluster, policies: Policies) -> None:
    server = cluster.pod("node1", "shop", "server", {"app": "server"})
    policies.apply(HOST_ONLY)
    host, listener = cluster.host("node1"), server.listen(PORT, socket.SOCK_DGRAM)
    with stranger_on(cluster) as stranger:
        for own, address in zip(host.addresses, server.addresses, strict=True):
            await only_honest(listener, host, address)
            stranger.send("node1", datagram(own, address))
            await only_honest(listener, host, address)
