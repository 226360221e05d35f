"""Tests that the simulated clusters of the mesh benchmark declare the addresses of their pods."""

from ipaddress import ip_address, ip_network

from bench.mesh.population import Population
from bench.scale.population import Size
from bench.scale.rows import address_of


def test_each_of_51_clusters_has_its_pods_in_a_network_of_its_own():
    clusters = [Population(number, Size(2, 20)) for number in range(1, 52)]
    networks = [ip_network(each.membership.pod_networks[0]) for each in clusters]
    assert len(set(networks)) == len(clusters)
    for cluster, network in zip(clusters, networks, strict=True):
        assert all(ip_address(address_of(pod)) in network for pod in cluster.pods)
