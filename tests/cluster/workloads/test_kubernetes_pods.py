"""Tests agents in Kubernetes mode, with real CNI calls and traffic, and simulated
Kubernetes data.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import closing, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest
from msgspec.structs import replace

from cilia.cli.localcluster.agent_client import AgentUnreachable
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.contracts.labels import MAX_LABELS
from cilia.contracts.messages import Empty
from cilia.contracts.services import SERVICES
from cilia.contracts.unmanaged_pods import ManagedPods
from cilia.contracts.workloads import Workload
from cilia.runtime.net.netns import inside
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import PORT as SERVICE_PORT
from laboratory.balancing.manifests import TARGET_PORT, endpoint_slices, service
from laboratory.faults.firewalls import set_firewall
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.traffic.attempts import reaches_tcp, reaches_udp
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_until, wait_while
from services.agent.features.node_health.rollout import BASELINE_FILE
from tests.cluster.workloads.site import POD_CIDRS, Site, is_of

pytestmark = pytest.mark.cluster

ALTERS_CLUSTER = True
PORT = 7000
PATIENT = 10.0
WEB_FROM_CLIENTS = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress:
    - fromEndpoints:
        - matchLabels:
            app: client
            io.cilium.k8s.policy.serviceaccount: buyer
            io.cilium.k8s.namespace.labels.team: a
      toPorts: [{ports: [{port: http, protocol: TCP}]}]
"""
WEB_FROM_ZONE = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: web}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress:
    - fromNodes: [{matchLabels: {topology.kubernetes.io/zone: a}}]
    - fromEntities: [remote-node]
      toPorts: [{ports: [{port: "7001"}]}]
"""
NOBODY = """
apiVersion: cilia.io/v1
kind: CiliaEnforcement
metadata: {name: cluster}
spec: {mode: always}
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: nobody, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: denied}}
  ingress: [{fromEntities: [all]}]
  ingressDeny: [{fromEntities: [all]}, {toPorts: [{ports: [{port: "7000"}]}]}]
  egressDeny: [{toEntities: [all]}]
"""
NO_PROBES = """
table inet test {
  chain input {
    type filter hook input priority 0
    th dport { 4240, 8472 } drop
    icmp type echo-request drop
    icmpv6 type echo-request drop
  }
}
"""
WEB = Workload("web", (("app", "web"),), named_ports=(("http", "TCP", PORT),))
CLIENT = Workload("client", (("app", "client"),), (("team", "a"),), "buyer")
CLUSTER_CONFIG = Configuration(nodes=2, external_host=True)


@pytest.fixture(scope="module")
def kubernetes(shared_cluster: LocalCluster) -> Site:
    """Return the cluster with agents that have become Kubernetes', and have its podCIDRs."""
    site = Site(shared_cluster)
    shared_cluster.restart("service/policy-1", settings={"probes-pass": "true"})

    async def join() -> None:
        async with site.publishing():
            for node in POD_CIDRS:
                await site.restart(node)

    asyncio.run(join())
    return site


@pytest.fixture
async def site(kubernetes: Site, cluster: LocalCluster) -> AsyncIterator[Site]:
    yield kubernetes
    await kubernetes.clear()


async def test_cni_add_waits_for_pod_labels_before_first_packet(site: Site, policies: Policies) -> None:
    policies.apply(WEB_FROM_CLIENTS)
    adding = asyncio.ensure_future(site.sandbox("node1", "client", "client"))
    async with site.publishing():
        site.tell_pod("node2", "web", WEB)
        web = await site.sandbox("node2", "web", "web")
        assert not adding.done()
        site.tell_pod("node1", "client", CLIENT)
        client = await adding
        async with echoing([web], tcp=[PORT, PORT + 1]):
            assert await reaches_tcp(client, web.ipv4, PORT, seconds=PATIENT)
            assert await reaches_tcp(client, web.ipv6, PORT, seconds=PATIENT)
            assert not await reaches_tcp(client, web.ipv4, PORT + 1)
    assert is_of(client, POD_CIDRS["node1"])
    assert {node: site.status(node).pod_cidrs for node in POD_CIDRS} == POD_CIDRS


async def test_pod_label_updates_survive_agent_restart_while_kubernetes_watcher_is_down(
    site: Site, policies: Policies
) -> None:
    policies.apply(WEB_FROM_CLIENTS)
    row = replace(CLIENT, uid="another")
    async with site.publishing():
        site.tell_pod("node2", "web", WEB)
        site.tell_pod("node1", "client", replace(row, namespace_labels=(("team", "b"),)))
        web, client = await site.sandbox("node2", "web", "web"), await site.sandbox("node1", "client", row.uid)
    async with echoing([web], tcp=[PORT]):
        async with site.publishing():
            assert not await reaches_tcp(client, web.ipv4, PORT)
            site.tell_pod("node1", "client", row)
            await wait_until(lambda: reaches_tcp(client, web.ipv4, PORT))
        site.tell_pod("node1", "client", replace(row, labels=(("app", "other"),)))
        await site.restart("node1")
        await wait_until(lambda: site.status("node1").state == "ready")
        assert await reaches_tcp(client, web.ipv4, PORT, seconds=PATIENT)
        async with site.publishing():
            await wait_until(lambda: "k8s:app=other" in site.endpoint(client).labels)
            await wait_while(lambda: reaches_tcp(client, web.ipv4, PORT))


async def test_pod_cannot_keep_old_policy_access_by_exceeding_label_limit(site: Site, policies: Policies) -> None:
    policies.apply(WEB_FROM_CLIENTS)
    async with site.publishing():
        site.tell_pod("node2", "web", WEB)
        site.tell_pod("node1", "client", CLIENT)
        web, client = await site.sandbox("node2", "web", "web"), await site.sandbox("node1", "client", "client")
        async with echoing([web], tcp=[PORT]):
            assert await reaches_tcp(client, web.ipv4, PORT, seconds=PATIENT)
            many = tuple((f"key{number}", "") for number in range(MAX_LABELS))
            site.tell_pod("node1", "client", replace(CLIENT, labels=many))
            await wait_until(lambda: site.endpoint(client).state == "waiting-for-policy")
            assert not await reaches_tcp(client, web.ipv4, PORT)
            site.tell_pod("node1", "client", CLIENT)
            await wait_until(lambda: reaches_tcp(client, web.ipv4, PORT))


async def test_policy_tracks_node_labels_and_remote_node_entity_still_matches(site: Site, policies: Policies) -> None:
    policies.apply(WEB_FROM_ZONE)
    host = site.cluster.host("node1")
    async with site.publishing():
        web = await site.pod("node2", "web")
        async with echoing([web], tcp=[PORT, PORT + 1]):
            assert not await reaches_tcp(host, web.ipv4, PORT)
            site.tell_node("node1", {"topology.kubernetes.io/zone": "a"})
            await wait_until(lambda: reaches_tcp(host, web.ipv4, PORT))
            assert await reaches_tcp(host, web.ipv4, PORT + 1, seconds=PATIENT)


async def test_local_node_passes_a_denial_only_on_probed_ports(site: Site, policies: Policies) -> None:
    policies.apply(NOBODY)
    own, other = map(site.cluster.host, POD_CIDRS)
    labels, unprobed = (("app", "denied"),), PORT + 1

    def explain(port: int) -> str:
        return policies.cilia("policy", "explain", "node1", "shop/denied", f"{port}/TCP").stdout

    async with site.publishing():
        site.tell_pod("node1", "denied", Workload("denied", labels))  # as release 0.4 publishes it
        denied, closed = await site.sandbox("node1", "denied", "denied"), await site.pod("node1", "closed")
        async with echoing([denied, closed], tcp=[PORT, unprobed]):
            assert await reaches_tcp(own, denied.ipv4, unprobed, seconds=PATIENT)
            site.tell_pod("node1", "denied", Workload("denied", labels, probe_ports=(PORT,)))
            await wait_while(lambda: reaches_tcp(own, denied.ipv4, unprobed))
            for pod, port, passes in ((denied, PORT, True), (denied, unprobed, False), (closed, unprobed, True)):
                for address in pod.addresses:
                    assert await reaches_tcp(own, address, port, seconds=PATIENT if passes else 0.5) is passes
                    assert not await reaches_tcp(other, address, port)
        assert "ALLOWED" in explain(PORT)
        assert "DENIED" in explain(unprobed)


async def test_host_port_reaches_pod_from_everywhere_and_moves_to_new_sandbox(site: Site) -> None:
    ports = [{"HostPort": 8080, "ContainerPort": PORT, "Protocol": each, "HostIP": ""} for each in ("tcp", "udp")]
    host, other = map(site.cluster.host, POD_CIDRS)
    async with site.publishing():
        site.tell_pod("node1", "web", Workload("hosted"))
        first = await site.sandbox("node1", "web", "hosted", portMappings=ports)
        near, far = await site.pod("node1", "near"), await site.pod("node2", "far")
    async with echoing([first], tcp=[PORT], udp=[PORT]):
        for client in (site.cluster.external_host(), host, other, near, far, first):
            for address in host.addresses:
                await wait_until(partial(reaches_tcp, client, address, 8080))
                await wait_until(partial(reaches_udp, client, address, 8080))
        assert not await reaches_tcp(far, other.ipv4, 8080)
    second = await site.sandbox("node1", "web", "hosted", portMappings=ports)
    site.remove(first.network)
    async with echoing([second], tcp=[PORT]):
        await wait_until(lambda: reaches_tcp(near, host.ipv4, 8080))
        await site.restart("node1")
        await asyncio.to_thread(Services(site.cluster).apply, service("pruned", type="ClusterIP"))
        assert await reaches_tcp(near, host.ipv4, 8080, seconds=PATIENT)
    site.remove(second.network)
    async with echoing([host], tcp=[8080]):
        await wait_until(lambda: reaches_tcp(near, host.ipv4, 8080))


async def test_host_network_pods_can_be_service_backends(site: Site) -> None:
    async with site.publishing():
        clients = [await site.pod(node, "client") for node in POD_CIDRS]
    hosts, services = [*map(site.cluster.host, POD_CIDRS)], Services(site.cluster)
    services.apply(
        service(type="ClusterIP", selector=None), *endpoint_slices("web", {each: {} for each in hosts[0].addresses})
    )
    async with echoing(hosts[:1], tcp=[TARGET_PORT]):
        for address in services.read(SERVICES)["shop/web"].cluster_ips:
            assert all([await reaches_tcp(each, address, SERVICE_PORT, seconds=PATIENT) for each in (*clients, *hosts)])


async def test_agent_is_ready_only_when_it_can_connect_pods(site: Site, tmp_path: Path) -> None:
    """Readiness removes the node's taint, so a pod scheduled right then must get a network."""
    file, others = tmp_path / "05-cilia.conflist", ("10.244.203.0/26", "fd00:244:0:203::/64")
    for process in ("agent/node2", "service/policy-1"):
        site.cluster.kill(process)
    (site.cluster.layout.node_state("node2") / "machine.json").unlink()
    await site.restart("node2", {"cni-configuration": str(file), "cni-programs": str(tmp_path)}, wait=False)

    def is_ailing(text: str) -> bool:
        with suppress(AgentUnreachable):
            status = site.status("node2")
            return text in status.ailment and status.state != "ready"
        return False

    await wait_until(partial(is_ailing, "has not published Node 'node2'"))
    site.tell_node("node2", pod_cidrs=POD_CIDRS["node1"])
    async with site.publishing():
        await wait_until(partial(is_ailing, "is still allocated to node 'node1'"))
        assert not file.exists()
        site.tell_node("node2", pod_cidrs=others)
        await wait_until(file.exists)
        assert is_ailing("no data received from the policy component")
        site.cluster.start("service/policy-1", wait=False)
        await wait_until(lambda: site.status("node2").state == "ready")
        web, client = await site.pod("node2", "web"), await site.pod("node1", "client")
        assert is_of(web, others)
        async with echoing([web], tcp=[PORT]):
            assert await reaches_tcp(client, web.ipv4, PORT, seconds=PATIENT)


async def test_restarted_agent_stops_a_rollout_while_it_cannot_reach_a_live_node(site: Site) -> None:
    layout = site.cluster.layout
    settings = {"telemetry-listen": "127.0.0.1:9962", "health-period-seconds": "1", "health-timeout-seconds": "0.3"}
    baseline = layout.node_state("node1") / BASELINE_FILE

    def get(path: str = "/healthz?rollout") -> str:
        with inside(netns_path(layout.namespace("node1"))), closing(HTTPConnection("127.0.0.1", 9962, 30)) as http:
            http.request("GET", path)
            return http.getresponse().read().decode().strip()

    for node in POD_CIDRS:
        await site.restart(node, settings)
    await wait_until(lambda: baseline.exists() and "pod-to-pod/tcp/ipv4" in baseline.read_text())
    site.cluster.freeze("agent/node1")
    set_firewall(layout.namespace("node2"), NO_PROBES)
    try:
        await site.restart("node1", settings)
        await wait_until(lambda: "pods/tcp/ipv6 get no reply from node2" in get())
        assert get("/healthz") == "ok"
        site.cluster.kill("agent/node2")
        await wait_until(lambda: get() == "ok")
    finally:
        set_firewall(layout.namespace("node2"), "")
        await site.restart("node2", settings)
    await wait_until(lambda: "pod-to-pod/tcp/ipv4" in baseline.read_text())
    await site.restart("node1", settings)
    await wait_until(lambda: get() == "ok")


async def test_agent_lists_its_pods_and_names_a_cni_configuration_that_sorts_first(site: Site, tmp_path: Path) -> None:
    def ask() -> ManagedPods:
        return site.cluster.agent_call("node1", "managed-pods", Empty(), ManagedPods)

    async with site.publishing():
        site.tell_pod("node1", "web", WEB)
        await site.sandbox("node1", "web", WEB.uid)
    file = tmp_path / "05-cilia.conflist"
    for name in ("10-flannel.conflist", "00-old.conf.bak"):
        (tmp_path / name).touch()
    await site.restart("node1", {"cni-configuration": str(file), "cni-programs": str(tmp_path)})
    await wait_until(lambda: not ask().obstacle)
    assert ask() == ManagedPods((WEB.uid,), file.stat().st_mtime_ns)
    (tmp_path / "00-multus.conf").touch()
    assert "00-multus.conf" in ask().obstacle
