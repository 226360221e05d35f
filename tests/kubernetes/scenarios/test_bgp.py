"""BGP from the chart's speakers to FRR, with a password from a Secret."""

from contextlib import ExitStack, closing

import pytest

from laboratory.balancing.manifests import address_pool
from laboratory.bgp.manifests import advertisement, cluster_config, peer_config
from laboratory.bgp.router import Router
from laboratory.wait import block_until
from tests.kubernetes.images import load_images
from tests.kubernetes.scenarios.manifests import SERVICE_PORT, pod, service
from tests.kubernetes.scenarios.namespace import SECONDS, TIMEOUT
from tests.kubernetes.scenarios.traffic import wait_for_answers

pytestmark = pytest.mark.timeout(1200)
SECRET = {
    "apiVersion": "v1",
    "kind": "Secret",
    "metadata": {"name": "tor", "namespace": "kube-system"},
    "stringData": {"password": "open-sesame"},
}


@pytest.fixture
def router(cluster):
    with closing(Router(cluster.layout.hub)) as router, ExitStack() as stack:
        peers = tuple(node.underlay.ipv4 for node in cluster.nodes)
        router.configure("remote-as external", "password open-sesame", peers=peers)
        cluster.cilia("upgrade", "--set=bgp.enabled=true")
        stack.callback(cluster.cilia, "upgrade", "--wait", "--set=bgp.enabled=false,images.cilia=cilia")
        stack.callback(cluster.kubectl, "delete", "ciliumbgp,ippool", "--all")
        stack.callback(cluster.kubectl, "delete", "secret", "tor", "-n", "kube-system", "--ignore-not-found")
        stack.callback(cluster.kubectl, "label", "nodes", "--all", "example.com/edge-")
        yield router


def test_bgp_routes_track_node_labels_and_survive_agent_and_speaker_restarts(installation, router, namespace, world):
    cluster = installation.cluster
    edge = cluster_config(nodeSelector={"matchLabels": {"example.com/edge": "yes"}})
    options = peer_config(authSecretRef="tor", gracefulRestart={"enabled": True})
    cluster.apply(SECRET, address_pool(), edge, options, advertisement())
    namespace.apply(service("web", type="LoadBalancer"))
    namespace.start(pod("web", "node1"))
    cluster.kubectl("wait", "cbgpcluster/racks", "--for=condition=cilium.io/NoMatchingNode", TIMEOUT)
    cluster.kubectl("wait", "ippool/public", "--for=condition=cilia.io/Announced=False", TIMEOUT)
    addresses = [each["ip"] for each in namespace.get("service", "web")["status"]["loadBalancer"]["ingress"]]
    for count, node in enumerate(("node2", "node1"), 1):
        cluster.kubectl("label", "node", node, "example.com/edge=yes")
        block_until(lambda count=count: {*map(router.next_hops, addresses)} == {count}, seconds=SECONDS)
        for address in addresses:
            wait_for_answers(world, address, SERVICE_PORT, {"web"})
    cluster.kubectl("wait", "ippool/public", "--for=condition=cilia.io/Announced", TIMEOUT)

    def sessions():
        return sorted(each["connectionsEstablished"] for each in router.neighbours().values())

    with router.recording() as changes:
        load_images(cluster, "next")
        cluster.cilia("upgrade", "--wait", "--set=images.cilia=cilia:next")
        assert sessions() == [1, 1]
        installation.kubectl("delete", "pod", installation.pods("bgp")[0]["metadata"]["name"])
        block_until(lambda: sessions() == [1, 2], seconds=SECONDS)
        block_until(lambda: not any(path.get("stale") for at in addresses for path in router.paths(at).values()))
    assert [line for line in changes if line.count("nexthop") < 2] == []
    assert cluster.cilia("bgp", "peers").count("established") == 2
