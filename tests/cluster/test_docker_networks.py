"""Tests the isolation of Docker networks on traffic, with pods in place of containers."""

import socket

import pytest

from cilia.contracts.agent import CreateEndpoint, LocalEndpoint
from cilia.contracts.networks import JoinedNetwork, NetworkMembership
from laboratory.pool import Configuration
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import serve_tcp
from laboratory.wait import block_until
from tests.cluster.lookups import look_up
from tests.cluster.test_new_denied_pods import PORT, allow, dead, delivered, policy

pytestmark = pytest.mark.cluster

CLUSTER_CONFIG = Configuration(nodes=2, external_host=True, agent_settings=(("names-enabled", "true"),))
FRONT, BACK = JoinedNetwork("shop_front"), JoinedNetwork("shop_back", is_internal=True)
SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: store, namespace: shop}
spec: {clusterIP: 10.96.0.70, selector: {app: db}, ports: [{port: 5000}]}
"""


def start(cluster, node, app, *networks):
    membership = NetworkMembership(networks, "shop", is_segmented=True) if networks else None
    pod = cluster.pod(node, "shop", app, {"app": app}, membership=membership)
    pod.listen(PORT, socket.SOCK_DGRAM)
    return pod


@pytest.fixture
def shop(cluster):
    api = start(cluster, "node1", "api", FRONT, BACK)
    return start(cluster, "node1", "web", FRONT), api, start(cluster, "node2", "db", BACK)


async def test_containers_talk_only_on_shared_networks_whatever_policies_allow(cluster, policies, shop):
    web, api, db = shop
    other = start(cluster, "node2", "other")
    pairs = (other, db), (web, db), (web, api), (api, db), (other, web)
    assert [delivered(*each) for each in pairs] == [0, 0, 4, 4, 4]
    policies.apply("\n---\n".join(policy(app, allow("all")) for app in ("web", "db")))
    db.relabel({"app": "db", "version": "2"})
    assert [delivered(*each) for each in pairs] == [0, 0, 4, 4, 4]
    assert policies.cilia("apply", "-f", "-", "--wait", text=SERVICE).returncode == 0
    async with await serve_tcp(db, PORT), await serve_tcp(cluster.external_host(), PORT):
        assert [await reaches_tcp(each, "10.96.0.70", PORT) for each in (api, web)] == [True, False]
        assert [await reaches_tcp(each, cluster.external_host().ipv4, PORT) for each in (api, db)] == [True, False]
    assert policies.cilia("delete", "service", "shop/store").returncode == 0


def test_network_is_named_as_reason_until_container_joins_it(cluster, policies, shop):
    web, _, db = shop
    assert delivered(web, db) == 0
    explained = policies.cilia("policy", "explain", "--from=shop/web", "--to=shop/db", "--port=80").stdout
    assert "DockerNetwork/shop/shop_front  no shared network" in explained
    assert "denied by Docker network shop_front" in policies.cilia("observe", "--verdict=DROPPED", "--last=50").stdout
    assert "would open its Docker networks" in policies.cilia("endpoint", "audit", "shop/db", "on").stderr
    assert look_up(web, "db.shop.pod.cluster.local") == []
    both = NetworkMembership((FRONT, BACK), "shop", is_segmented=True)
    request = CreateEndpoint("shop", "web", web.endpoint.netns, {"app": "web"}, membership=both)
    assert both.labels <= set(cluster.agent_call("node1", "endpoint-create", request, LocalEndpoint).labels)
    block_until(lambda: delivered(web, db) == 4)
    block_until(lambda: look_up(web, "db.shop_back.cluster.local") == [db.ipv4])


def test_internal_container_is_closed_to_new_pod_while_its_agent_is_down(cluster, shop):
    _, api, db = shop
    with dead(cluster, "agent/node2"):
        assert (delivered(start(cluster, "node1", "other"), db), delivered(api, db)) == (0, 4)
    assert delivered(api, db) == 4
