"""An external IP on port 53 while a ClusterNetworkPolicy has domainNames."""

import json

import pytest

from laboratory.balancing.clients import REFUSED, Target, ask, outcome
from laboratory.balancing.manifests import ANY_EXTERNAL_IP, EXTERNAL_IPS, PROTOCOLS, TARGET_PORT
from laboratory.cluster_policies import cluster_policy, egress
from laboratory.pool import Configuration
from laboratory.wait import block_until

pytestmark = pytest.mark.cluster
CLUSTER_CONFIG = Configuration(external_host=True, loadbalancer_settings=ANY_EXTERNAL_IP)


def test_dns_service_keeps_its_outside_clients_and_captures_no_query_of_the_cluster(site, policies):
    ports = [{"name": each, "protocol": each.upper(), "port": 53, "targetPort": TARGET_PORT} for each in PROTOCOLS]
    row = site.expose(ports=ports, externalIPs=[*EXTERNAL_IPS, site.world.ipv4])
    upstream = Target(site.world.ipv4, 53)  # no server listens there

    def captured():
        return [outcome(each, upstream) != REFUSED for each in (site.client, site.node)]

    assert all(captured())
    policies.apply(json.dumps(cluster_policy("names", egress("Accept", {"domainNames": ["example.test"]}))))
    block_until(lambda: not any(captured()))
    for protocol in PROTOCOLS:
        assert all(ask(site.world, Target(each, 53, protocol)) for each in EXTERNAL_IPS)
        assert all(ask(site.client, Target(each, 53, protocol)) for each in row.cluster_ips)
    policies.delete_all()
    block_until(lambda: all(captured()))
