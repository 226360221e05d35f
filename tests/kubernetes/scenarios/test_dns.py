"""Cilium's usual ``toFQDNs`` policy with CoreDNS behind the Service kube-dns, by UDP and TCP."""

import socket
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import dns.message
import dns.query
import dns.rcode
import pytest
import yaml

from cilia.cli.localcluster.machine import Machine
from cilia.model.dns.files import PROXY_DEVICE
from laboratory.dns.servers import find_coredns
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.kubernetes.node import DNS
from laboratory.runtimes.image import archive, pack_image
from laboratory.wait import block_until
from tests.kubernetes.scenarios.installation import Installation
from tests.kubernetes.scenarios.manifests import manifest, pod
from tests.kubernetes.scenarios.namespace import SECONDS, Namespace
from tests.kubernetes.scenarios.traffic import connects

pytestmark = pytest.mark.timeout(900)

IMAGE = "localhost/coredns:1"
COREFILE = ".:53 {\n    ready\n    hosts /names\n}\n"
PORTS = {"udp": 8001, "tcp": 8002, "late-udp": 8003, "late-tcp": 8004}
"""Name below example.test -> the port that policy allows for it."""
DNS_RULE = """
toEndpoints:
  - matchLabels: {"k8s:io.kubernetes.pod.namespace": kube-system, "k8s:k8s-app": kube-dns}
toPorts:
  - ports: [{port: "53", protocol: ANY}]
    rules: {dns: [{matchPattern: "*.example.test"}]}
"""


@pytest.fixture(autouse=True)
def coredns(cluster: KubernetesCluster, world: Machine, tmp_path: Path) -> Iterator[None]:
    """Run a CoreDNS that gives the external host's addresses for all names, and never forwards."""
    names = "".join(f"{address} {name}.example.test\n" for name in (*PORTS, "a.denied") for address in world.addresses)
    files = {"coredns": Path(find_coredns()).read_bytes(), "Corefile": COREFILE.encode(), "names": names.encode()}
    cluster.load(pack_image(tmp_path / "coredns.tar", IMAGE, archive(files), {"Entrypoint": ["/coredns"]}))
    probe = {"httpGet": {"path": "/ready", "port": 8181}, "periodSeconds": 2, "timeoutSeconds": 10}
    server = pod("kube-dns", "node2", containers=[{"name": "coredns", "image": IMAGE, "readinessProbe": probe}])
    server["metadata"]["labels"] = labels = {"k8s-app": "kube-dns"}
    ports = [{"name": protocol.lower(), "port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]
    system = Namespace(cluster, "kube-system")
    system.apply(manifest("Service", "kube-dns", {"clusterIP": DNS, "selector": labels, "ports": ports}))
    try:
        system.start(server)
        with closing(world):
            for port in PORTS.values():
                world.listen(port)
            yield
    finally:
        system.kubectl("delete", "pod,service", "kube-dns")


def look_up(client: Machine, name: str, kind: str = "A", *, by_tcp: bool) -> int:
    """Return the response code for a name below example.test."""
    query = dns.message.make_query(f"{name}.example.test", kind)
    with client.open_socket(socket.SOCK_STREAM if by_tcp else socket.SOCK_DGRAM, to=DNS) as opened:
        opened.settimeout(20)
        opened.connect((DNS, 53))
        return (dns.query.tcp if by_tcp else dns.query.udp)(query, DNS, timeout=20, sock=opened).rcode()


def check_names(client: Machine, world: Machine, *names: str) -> None:
    for name in names:
        assert look_up(client, "a.denied", by_tcp="tcp" in name) == dns.rcode.NXDOMAIN
        for kind, address in zip(("A", "AAAA"), world.addresses, strict=True):
            assert not connects(client, address, PORTS[name], seconds=0.3)
            assert look_up(client, name, kind, by_tcp="tcp" in name) == dns.rcode.NOERROR
            assert connects(client, address, PORTS[name])


def test_fqdn_rules_work_while_agent_pod_is_replaced(
    cluster: KubernetesCluster, installation: Installation, namespace: Namespace, world: Machine
) -> None:
    def pod_on_node1(component: str) -> str:
        return str(installation.pods(component)[0]["metadata"]["name"])

    def nodes_with_proxy() -> list[str]:
        return [node.name for node in cluster.nodes if PROXY_DEVICE in node.run("ip", "-br", "link")]

    egress = [yaml.safe_load(DNS_RULE)] + [
        {"toFQDNs": [{"matchName": f"{name}.example.test"}], "toPorts": [{"ports": [{"port": str(port)}]}]}
        for name, port in PORTS.items()
    ]
    namespace.apply(manifest("CiliumNetworkPolicy", "names", {"endpointSelector": {}, "egress": egress}))
    (client,) = namespace.start(pod("client", "node1"))
    block_until(lambda: nodes_with_proxy() == ["node1"] and connects(client, DNS, 53), seconds=SECONDS)
    check_names(client, world, "udp", "tcp")

    old = pod_on_node1("agent")
    installation.kubectl("delete", "pod", old, "--wait=false")
    check_names(client, world, "late-udp", "late-tcp")

    def looks_up_until_replaced() -> bool:
        assert [look_up(client, "tcp", by_tcp=by_tcp) for by_tcp in (False, True)] == [dns.rcode.NOERROR] * 2
        agents = installation.kubectl("get", "pods", "-l", "app.kubernetes.io/component=agent")
        return old not in agents and agents.count("1/1") == len(cluster.nodes)

    block_until(looks_up_until_replaced, seconds=SECONDS)
    with installation.frozen("agent", "node1"):
        installation.kubectl("delete", "pod", pod_on_node1("proxy"))
        assert look_up(client, "udp", by_tcp=False) == dns.rcode.NOERROR
        block_until(lambda: connects(client, DNS, 53), seconds=60)
        assert look_up(client, "tcp", by_tcp=True) == dns.rcode.NOERROR
